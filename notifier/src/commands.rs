//! The commands `test`, `routes`, `refused`, `resend` and `validate`. They take the same settings as the notifier itself.

use std::{
    ffi::OsString,
    io::{self, Write as _},
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, bail};
use common::{
    avro::registry::Registry,
    http::access::Access,
    kafka::record::ValueDecoder,
    now_ms,
    process::{
        config::{Validate, installed, parse_from, validation, with_short_help},
        output,
    },
    schema::{DEAD_LETTER, DeadLetter, Fields, field_filter::FieldFilter},
};

use crate::{
    config::{Config, settings::NotifierSettings},
    delivery::{Dispatcher, SendResult, dead_letters::MAIL_REFUSED, smtp::reply::SmtpPhase},
    field_check::KnownFields,
    leader::{comparison, journal::read_to_end, service::ServiceClient},
    policy::{
        notice::Notice,
        recipient::Delivery,
        reconcile::{ComparisonAnswer, ComparisonRequest},
    },
    routing::{
        Level, Receiver, RouteTarget,
        contact::{ContactPoint, RecipientKind},
        routes::Routes,
        transition::TransitionPattern,
    },
    watchdog::service::{ServiceProber, ServiceStatus},
};
use clap::{CommandFactory as _, Parser, ValueEnum, error::ErrorKind};
use tokio::time::timeout;

/// How long `resend` waits for the state service to confirm one message.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_mins(1);

/// What the program can do instead of running the notifier.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum NotifierCommand {
    /// Send a test to each recipient of the routes, or only to those of --to, call the heartbeat URL, and show the responses
    Test,
    /// Show who is notified of a change of an object, and by which routes
    Routes,
    /// List the messages that were permanently rejected
    Refused,
    /// Resend rejected messages, without the alarms that are over
    Resend,
    /// Check the settings and the files they refer to, without connecting to Kafka
    Validate,
}

/// Show who is notified of a change of an object, and by which routes
#[derive(Debug, Parser)]
struct RoutesArgs {
    /// Id of the object
    object: String,
    /// The change, such as "CLEAR -> UNDER_ATTACK"
    #[arg(value_parser = change)]
    change: TransitionPattern,
    /// A verdict of the scenario that is not an alarm; repeatable
    #[arg(long, value_name = "VERDICT")]
    normal: Vec<String>,
    /// A field of the object's state, such as team:shop; repeatable
    #[arg(long, value_name = "NAME:VALUE")]
    field: Vec<FieldFilter>,
    #[command(flatten)]
    settings: NotifierSettings,
}

impl Validate for RoutesArgs {
    fn validate(&self) -> Vec<String> {
        self.settings.command_errors()
    }
}

/// Send a test to each recipient, and show the responses
#[derive(Debug, Parser)]
struct TestArgs {
    #[command(flatten)]
    settings: NotifierSettings,
}

impl Validate for TestArgs {
    fn validate(&self) -> Vec<String> {
        self.settings.command_errors()
    }
}

/// List the messages that were permanently rejected, or send them again
#[derive(Debug, Parser)]
struct RefusedArgs {
    /// Only the messages at these places of the list, such as 0:17; default: all
    #[arg(value_name = "PLACE")]
    places: Vec<String>,
    #[command(flatten)]
    settings: NotifierSettings,
}

impl Validate for RefusedArgs {
    fn validate(&self) -> Vec<String> {
        self.settings.config.errors()
    }
}

/// Runs the command in `args`, which begin with the name of the program. Returns `None` if they name no command. For
/// `--help`, prints the help and exits. The exit code of `test` and `resend` is 1 if a message was not accepted.
#[must_use]
pub fn run(mut args: Vec<OsString>) -> Option<Result<ExitCode>> {
    let name = args.get(1)?.to_str()?;
    let Ok(command) = NotifierCommand::from_str(name, false) else {
        let error = with_short_help(help(), &args)
            .try_get_matches_from(args)
            .err()?;
        if matches!(
            error.kind(),
            ErrorKind::DisplayHelp | ErrorKind::InvalidSubcommand
        ) {
            error.exit();
        }
        return None;
    };
    installed::adopt_settings("NOTIFIER_CONFIG");
    args.splice(..2, [format!("notifier {name}").into()]);
    Some(match command {
        NotifierCommand::Test => block_on(test(args)),
        NotifierCommand::Routes => routes(&parse_from(args)),
        NotifierCommand::Refused => block_on(refused(parse_from(args))),
        NotifierCommand::Resend => block_on(resend(parse_from(args))),
        NotifierCommand::Validate => Ok(validation::run(args, read_files)),
    })
}

/// The notifier's flags together with its commands, so that `--help` lists them and a misspelt one gets a suggestion.
fn help() -> clap::Command {
    let all = NotifierCommand::value_variants().iter();
    let commands = all.filter_map(ValueEnum::to_possible_value).map(|value| {
        let about = value.get_help().cloned().unwrap_or_default();
        clap::Command::new(value.get_name().to_owned()).about(about)
    });
    let help = NotifierSettings::command().subcommands(commands);
    help.disable_help_subcommand(true)
}

fn block_on(command: impl Future<Output = Result<ExitCode>>) -> Result<ExitCode> {
    tokio::runtime::Runtime::new()?.block_on(command)
}

/// Reads the routes for `test` and `routes`. These commands help to repair the settings, so they only print why a notifier
/// would reject the routes.
fn routes_of(settings: &NotifierSettings) -> Result<Routes> {
    let routes = settings.config.routes()?;
    for error in settings.route_errors(&routes) {
        output::complain(format!("the notifier would not start: {error}"));
    }
    Ok(routes)
}

/// Reads the files that the notifier reads at its start. Returns the id of the first application.
async fn read_files(settings: &NotifierSettings) -> Result<String> {
    let config = settings.configs().remove(0);
    Access::for_listener(&config.access, config.listen)?;
    Registry::new(&config.registry)?;
    Dispatcher::new(&config)?;
    settings.heartbeat_url()?;
    settings.notes().iter().for_each(output::complain);
    Ok(config.application_id)
}

/// Sends a test message to each recipient, and prints the answers. With `--to`, the routes file is ignored.
async fn test(args: Vec<OsString>) -> Result<ExitCode> {
    let mut texts = args.iter().filter_map(|arg| arg.to_str());
    let has_to = texts.any(|arg| arg == "--to" || arg.starts_with("--to="));
    let TestArgs { mut settings } = parse_from(args);
    if settings.config.routes.take_if(|_| has_to).is_some() {
        output::complain("the routes are not tested; to test them, leave out --to");
    }
    let dispatcher = Dispatcher::new(&settings.configs()[0])?;
    let routes = routes_of(&settings)?;
    if let Some(mismatch) = settings.config.smtp.smtp_url.scheme_mismatch() {
        output::complain(mismatch);
    }
    let mut has_passed = test_mails(&settings.config, &dispatcher, &routes).await?;
    for to in routes.contacts() {
        if matches!(to.receiver, Receiver::Http(_)) {
            has_passed &= test_webhook(&dispatcher, to, &routes).await;
        }
    }
    if let Some(url) = settings.heartbeat_url()? {
        let answer = dispatcher.ping(&url).await;
        has_passed &= answer.is_ok();
        output::say(match answer {
            Ok(()) => "heartbeat: accepted".to_owned(),
            Err(error) => format!("heartbeat: {error:#}; check --heartbeat-url"),
        });
    }
    // An address that was set for the notifier is not tested, because an installation starts its services after the test.
    if settings.watches_api_url() {
        has_passed &= test_service(&settings.config).await?;
    }
    if routes.select_by_fields() {
        has_passed &= test_fields(&settings, &routes).await?;
    }
    Ok(u8::from(!has_passed).into())
}

/// Returns `false` if a route selects by an unknown field. A state service that has not started yet is no failure.
async fn test_fields(settings: &NotifierSettings, routes: &Routes) -> Result<bool> {
    let access = Access::read(&settings.config.access)?;
    let known = KnownFields::ask(&settings.configs(), &access, routes).await;
    known.failures().iter().for_each(output::complain);
    let mistakes = known.mistakes(routes);
    mistakes.iter().for_each(output::say);
    Ok(mistakes.is_empty())
}

/// Returns `true` if the notifier can watch the state service.
async fn test_service(config: &Config) -> Result<bool> {
    let access = Access::read(&config.access)?;
    match ServiceProber::new(config, &access).probe().await {
        ServiceStatus::Listed(_) | ServiceStatus::Ready => {
            output::say("state service: responds at --api-url");
            Ok(true)
        }
        ServiceStatus::PartlyChecked(why)
        | ServiceStatus::Unchecked(why)
        | ServiceStatus::Down(why) => {
            output::say(format!("state service: {why}"));
            Ok(false)
        }
    }
}

/// Returns `true` if the mail server has accepted a mail for each person.
async fn test_mails(config: &Config, dispatcher: &Dispatcher, routes: &Routes) -> Result<bool> {
    let mut has_passed = true;
    let mut is_server_usable = true;
    for to in routes.contacts() {
        let Receiver::Mail(mailbox) = &to.receiver else {
            continue;
        };
        // The same failure would follow, and repeated wrong logins can lock the account.
        if !is_server_usable {
            output::say(format!("{to}: not tried"));
            continue;
        }
        let notice = Notice::test(&to.address, routes, now_ms());
        let outcome = dispatcher.send_test_mail(mailbox, &notice).await?;
        output::say(format!("{to}: {}", outcome.answer));
        if !outcome.answer.is_accepted() {
            for line in outcome.diagnosis(&config.smtp).lines() {
                output::say(line);
            }
            has_passed = false;
            is_server_usable = outcome.step.phase() != SmtpPhase::Connect;
        }
    }
    Ok(has_passed)
}

/// Returns `true` if the webhook or Alertmanager has accepted the test.
async fn test_webhook(dispatcher: &Dispatcher, to: &ContactPoint, routes: &Routes) -> bool {
    let notice = Notice::test(&to.address, routes, now_ms());
    let answer = dispatcher.send(to, &notice).await.answer;
    output::say(format!("{to}: {answer}"));
    if to.kind == RecipientKind::Pager {
        output::complain(
            "a pager gets only the end of an alert, so it pages no one; to get a page, override an object",
        );
    }
    match answer.delivery {
        Delivery::Accepted => true,
        Delivery::Unconfirmed if notice.template.is_some() => !answer.is_general,
        Delivery::Unconfirmed => {
            output::complain("Teams responds like this, and needs template = \"teams\" in a route");
            false
        }
        _ => false,
    }
}

/// Prints the recipients that are notified of a change, with their routes.
fn routes(args: &RoutesArgs) -> Result<ExitCode> {
    let (change, normal) = (&args.change, &args.normal);
    let level_of = |verdict: &str| match verdict {
        _ if normal.iter().any(|normal| normal == verdict) => Level::Normal,
        _ => Level::named(verdict),
    };
    let (routes, configs) = (routes_of(&args.settings)?, args.settings.configs());
    let given = args.field.iter();
    let fields = [given.fold(Fields::new(), |all, one| all.with(&one.name, &one.value))];
    let target = RouteTarget::parse(&args.object).with_fields(&fields);
    let mut found = Vec::new();
    for Config {
        application_id: id, ..
    } in &configs
    {
        let own = routes
            .of_applications(&[id])
            .explain(target, change, level_of);
        found.extend(own.into_iter().map(|(to, routes)| match configs.len() {
            1 => (to, routes),
            _ => (format!("{id}: {to}"), routes),
        }));
    }
    for verdict in change.verdicts().into_iter().flatten() {
        if level_of(verdict) == Level::Alarm && verdict != "UNDER_ATTACK" {
            let hint = format!("if it is none, add --normal {verdict}");
            output::complain(format!("{verdict} is taken for an alarm; {hint}"));
        }
    }
    if args.field.is_empty() && routes.select_by_fields() {
        output::complain("some routes select by fields; to see them, add --field NAME:VALUE");
    }
    if found.is_empty() {
        output::say("no recipient is notified of this change");
    }
    for (recipient, routes) in found {
        output::say(format!("{recipient}: {}", routes.join(", ")));
    }
    Ok(ExitCode::SUCCESS)
}

/// Reads a single change, such as `CLEAR -> UNDER_ATTACK`.
fn change(text: &str) -> Result<TransitionPattern, String> {
    let change: TransitionPattern = text.parse()?;
    let change = Some(change).filter(TransitionPattern::is_a_change);
    change.ok_or_else(|| "name two verdicts, and not *".to_owned())
}

/// Prints a line for each message that was refused for good.
async fn refused(args: RefusedArgs) -> Result<ExitCode> {
    for RefusedMessage { place, letter, .. } in read_refused(&args).await? {
        let at = jiff::Timestamp::from_millisecond(letter.failed_at_ms)?;
        let at = at.to_zoned_datetime(args.settings.config.zone(None));
        let at = at.strftime("%Y-%m-%d %H:%M:%S %Z");
        writeln!(io::stdout(), "{place}  {at}  {}", letter.detail)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Sends what is still true of refused messages, and prints the answers.
async fn resend(args: RefusedArgs) -> Result<ExitCode> {
    let config = &args.settings.config;
    let first = Dispatcher::new(config)?;
    let routes = config.routes()?;
    let access = Access::read(&config.access)?;
    let mut resenders = Vec::new();
    for config in args.settings.configs() {
        resenders.push(Resender {
            dispatcher: first.for_application(&config)?,
            service: ServiceClient::new(&config, &access)?,
            routes: routes.of_applications(&[&config.application_id]),
        });
    }
    let mut has_failed = false;
    for message in read_refused(&args).await? {
        let place = message.place;
        match resenders[message.application].resend(message.letter).await {
            Ok((to, Some(answer))) => {
                has_failed |= !answer.is_accepted();
                output::say(format!("{place}  {to}: {answer}"));
            }
            Ok((to, None)) => {
                output::say(format!("{place}  {to}: not sent, because it is outdated"));
            }
            Err(error) => {
                has_failed = true;
                output::say(format!("{place}  not sent: {error:#}"));
            }
        }
    }
    Ok(u8::from(has_failed).into())
}

struct RefusedMessage {
    /// An index into the list of applications.
    application: usize,
    /// `partition:offset` in the dead letters. For all applications but the first, `id:partition:offset`.
    place: String,
    letter: DeadLetter,
}

/// Reads the selected refused messages of all applications, oldest first.
async fn read_refused(args: &RefusedArgs) -> Result<Vec<RefusedMessage>> {
    let (places, mut found) = (&args.places, Vec::new());
    for (application, config) in args.settings.configs().iter().enumerate() {
        for (mut place, letter) in refused_of(config).await? {
            if application > 0 {
                place = format!("{}:{place}", config.application_id);
            }
            found.push(RefusedMessage {
                application,
                place,
                letter,
            });
        }
    }
    let is_missing = |place: &&String| found.iter().all(|message| message.place != **place);
    if let Some(missing) = places.iter().find(is_missing) {
        bail!("there is no rejected message at {missing}: `notifier refused` lists all places");
    }
    found.retain(|message| places.is_empty() || places.contains(&message.place));
    found.sort_by_key(|message| message.letter.failed_at_ms);
    Ok(found)
}

/// The refused messages of one application, each with its `partition:offset`.
async fn refused_of(config: &Config) -> Result<Vec<(String, DeadLetter)>> {
    let reader: ValueDecoder<DeadLetter> =
        ValueDecoder::new(DEAD_LETTER, Registry::new(&config.registry)?)?;
    let (mut records, mut found) = (Vec::new(), Vec::new());
    let (settings, topic) = (config.states_consumer(), config.dead_letters());
    tokio::task::block_in_place(|| read_to_end(settings, &topic, |record| records.push(record)))?;
    for record in records {
        let place = format!("{}:{}", record.partition, record.offset);
        let letter = reader.read(&record.value.unwrap_or_default()).await;
        let letter = letter.map_err(|error| anyhow!("dead letter {place}: {error:?}"))?;
        found.extend((letter.reason == MAIL_REFUSED).then_some((place, letter)));
    }
    Ok(found)
}

/// Sends the refused messages of one application again.
struct Resender {
    dispatcher: Dispatcher,
    service: ServiceClient,
    routes: Routes,
}

impl Resender {
    /// Returns the recipient, and its answer. There is no answer if nothing in the message is still true.
    async fn resend(&self, letter: DeadLetter) -> Result<(ContactPoint, Option<SendResult>)> {
        let notice = serde_json::from_slice::<Notice>(&letter.value.unwrap_or_default());
        // A dead letter can also have a finished mail, or a state.
        let notice = notice.ok().filter(|notice| !notice.covers.is_empty());
        let notice = notice.context(
            "an earlier release has stored this message, so it cannot be checked whether its alarms are over; see the page",
        )?;
        let to = self.recipient(&String::from_utf8(letter.key.unwrap_or_default())?)?;
        let confirmed = timeout(CONFIRMATION_TIMEOUT, self.confirm(notice, &to)).await;
        let confirmed = confirmed.context("no answer").flatten();
        let confirmed = confirmed.context(
            "cannot ask the state service whether the alarms are over, see --service-url",
        )?;
        let Some(notice) = confirmed else {
            return Ok((to, None));
        };
        let attempt = self
            .dispatcher
            .send(&to, &notice.with_secrets_of(&to))
            .await;
        Ok((to, Some(attempt.answer)))
    }

    /// `address` is a mail address, or the hash of a webhook's URL.
    fn recipient(&self, address: &str) -> Result<ContactPoint> {
        if let Some(to) = self.routes.contact(address) {
            return Ok(ContactPoint::clone(to));
        }
        match address.parse() {
            Ok(receiver @ Receiver::Mail(_)) => Ok(ContactPoint::new(receiver, &[])),
            _ => bail!("neither --to nor --routes has the webhook of this message"),
        }
    }

    /// The part of `notice` that the state service confirms.
    async fn confirm(&self, notice: Notice, to: &ContactPoint) -> Result<Option<Notice>> {
        let of_objects = ComparisonRequest::States(notice.object_ids());
        let states = comparison::ask(&self.service, of_objects).await?;
        let alarms = comparison::ask(&self.service, ComparisonRequest::Alarms).await?;
        let (ComparisonAnswer::States(states), ComparisonAnswer::Alarms(mut alarms)) =
            (states, alarms)
        else {
            bail!("it is behind, so try again later");
        };
        let Some(mut notice) = notice.still_true(&states.into_iter().collect(), now_ms()) else {
            return Ok(None);
        };
        // A webhook resolves its whole group if a message says that no other alarm is open.
        for cover in &notice.covers {
            alarms.remove(&cover.object_id);
        }
        // The list has no fields, so an alarm counts if it may belong to the recipient.
        alarms.retain(|id, listed| {
            listed.is_alarm && self.routes.of(&to.address).any(|route| route.has_id(id))
        });
        notice.others_open = alarms.len();
        Ok(Some(notice))
    }
}

#[cfg(test)]
mod tests;
