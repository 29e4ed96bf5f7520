//! The commands `test`, `routes`, `refused` and `resend`. They take the same settings as the notifier itself.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    io::{self, Write as _},
    process::ExitCode,
};

use anyhow::{Context as _, Result, anyhow, bail};
use common::{
    avro::registry::Registry,
    kafka::record::ValueDecoder,
    now_ms,
    process::{config::parse_from, output},
    schema::{DEAD_LETTER, DeadLetter},
};

use crate::{
    Config,
    active::journal::read_to_end,
    audience::{Level, Receiver, routes::Routes, transition::Transition},
    config::CommandConfig,
    delivery::{Answer, Courier, dead_letters::MAIL_REFUSED},
    knowledge::{notice::Notice, recipient::Delivery},
};

/// Runs the command in `args`, which begin with the name of the program. Returns `None` if they name no command. The exit
/// code of `test` and `resend` is 1 if a message was not accepted.
#[must_use]
pub fn run(mut args: Vec<OsString>) -> Option<Result<ExitCode>> {
    let command = args.get(1)?.to_str()?.to_owned();
    args.remove(1);
    match command.as_str() {
        "test" => Some(block_on(test(args))),
        "routes" => Some(routes(args)),
        "refused" => Some(block_on(refused(args))),
        "resend" => Some(block_on(resend(args))),
        _ => None,
    }
}

fn block_on(command: impl Future<Output = Result<ExitCode>>) -> Result<ExitCode> {
    tokio::runtime::Runtime::new()?.block_on(command)
}

/// The routes. Commands have no log, so this prints the doubts about them.
fn routes_of(config: &Config) -> Result<Routes> {
    let routes = config.routes()?;
    config.doubts(&routes).iter().for_each(output::complain);
    Ok(routes)
}

/// Sends a test message to each recipient, and prints the answers. With `--to`, the routes file is ignored.
async fn test(args: Vec<OsString>) -> Result<ExitCode> {
    let mut texts = args.iter().filter_map(|arg| arg.to_str());
    let has_to = texts.any(|arg| arg == "--to" || arg.starts_with("--to="));
    let mut config: Config = parse_from(args);
    config.routes.take_if(|_| has_to);
    let (courier, routes) = (Courier::new(&config)?, routes_of(&config)?);
    let mut has_failed = false;
    for (address, to) in routes.everyone() {
        let notice = Notice::test(&address, &routes, now_ms());
        let answer = courier.send_test(&to, &notice).await?;
        output::say(format!("{to}: {answer}"));
        has_failed |= match answer.delivery {
            Delivery::Accepted => false,
            Delivery::Unconfirmed if notice.template.is_some() => false,
            Delivery::Unconfirmed => {
                output::complain(
                    "Teams answers like this, and needs template = \"teams\" in a route",
                );
                true
            }
            _ => true,
        };
    }
    Ok(u8::from(has_failed).into())
}

/// `OBJECT "FROM -> TO"`: prints the recipients that are told of this change, with their routes. The command does not know
/// the verdicts of all scenarios. `--normal VERDICT` names one that is not an alarm.
fn routes(mut args: Vec<OsString>) -> Result<ExitCode> {
    let word = |at: usize| args.get(at).and_then(|arg| arg.to_str());
    let (object, change) = match (word(1), change(word(2))) {
        (Some(object), Ok(change)) => (object.to_owned(), change),
        (_, wrong) => {
            let usage =
                "notifier routes OBJECT \"CLEAR -> UNDER_ATTACK\" [--normal VERDICT] [OPTIONS]";
            let wrong = wrong.err().unwrap_or_default();
            output::complain(format!("{wrong}\nusage: {usage}"));
            return Ok(ExitCode::from(2));
        }
    };
    args.drain(1..3);
    let normal = take_normal(&mut args);
    let level_of = |verdict: &str| match normal.iter().any(|normal| normal == verdict) {
        true => Level::Normal,
        false => Level::named(verdict),
    };
    let config: Config = parse_from(args);
    let found = routes_of(&config)?.explain(&object, &change, level_of);
    for verdict in change.verdicts().into_iter().flatten() {
        if level_of(verdict) == Level::Alarm && verdict != "UNDER_ATTACK" {
            let hint = format!("if it is none, add --normal {verdict}");
            output::complain(format!("{verdict} is taken for an alarm; {hint}"));
        }
    }
    if found.is_empty() {
        output::say("no recipient is told of this change");
    }
    for (recipient, routes) in found {
        output::say(format!("{recipient}: {}", routes.join(", ")));
    }
    Ok(ExitCode::SUCCESS)
}

/// Reads a single change, such as `CLEAR -> UNDER_ATTACK`.
fn change(text: Option<&str>) -> Result<Transition, String> {
    let change: Transition = text.ok_or("the change is missing")?.parse()?;
    let change = Some(change).filter(Transition::is_a_change);
    change.ok_or_else(|| "name two verdicts, and not *".to_owned())
}

/// Removes each `--normal VERDICT` from the arguments, and returns the verdicts.
fn take_normal(args: &mut Vec<OsString>) -> Vec<String> {
    let mut verdicts = Vec::new();
    while let Some(at) = args.iter().position(|arg| arg == "--normal")
        && let Some(verdict) = args.get(at + 1).and_then(|arg| arg.to_str())
    {
        verdicts.push(verdict.to_owned());
        args.drain(at..at + 2);
    }
    verdicts
}

/// Prints a line for each message that was refused for good.
async fn refused(args: Vec<OsString>) -> Result<ExitCode> {
    let CommandConfig { service: config } = parse_from(args);
    for (place, letter) in read_refused(&config).await? {
        let at = jiff::Timestamp::from_millisecond(letter.failed_at_ms)?;
        let at = at.to_zoned(config.zone(None));
        let at = at.strftime("%Y-%m-%d %H:%M:%S %Z");
        writeln!(io::stdout(), "{place}  {at}  {}", letter.detail)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// `[PLACE ...]`: sends the refused messages at these places again, or all of them, and prints the answers.
async fn resend(mut args: Vec<OsString>) -> Result<ExitCode> {
    let places = take_places(&mut args);
    let CommandConfig { service: config } = parse_from(args);
    let (courier, mut all) = (Courier::new(&config)?, read_refused(&config).await?);
    let is_missing = |place: &&String| all.iter().all(|(found, _)| found != *place);
    if let Some(missing) = places.iter().find(is_missing) {
        bail!("there is no refused message at {missing}: `notifier refused` lists all places");
    }
    all.retain(|(place, _)| places.is_empty() || places.contains(place));
    let mut has_failed = false;
    for (place, letter) in all {
        let sent = send_again(&courier, letter).await;
        has_failed |= !(sent.iter()).any(|(_, answer)| answer.is_taken());
        output::say(match sent {
            Ok((to, answer)) => format!("{place}  {to}: {answer}"),
            Err(error) => format!("{place}  {error:#}"),
        });
    }
    Ok(u8::from(has_failed).into())
}

/// Removes the places behind the name of the program from `args`, and returns them.
fn take_places(args: &mut Vec<OsString>) -> BTreeSet<String> {
    let is_number = |text: &str| text.parse::<u64>().is_ok();
    let is_place =
        |arg: &&str| (arg.split_once(':')).is_some_and(|(a, b)| is_number(a) && is_number(b));
    let places = args.iter().skip(1).map_while(|arg| arg.to_str());
    let places: Vec<String> = places.take_while(is_place).map(Into::into).collect();
    args.drain(1..=places.len());
    places.into_iter().collect()
}

/// Reads all refused messages, oldest first. Each has its place in the dead letters, as `partition:offset`.
async fn read_refused(config: &Config) -> Result<Vec<(String, DeadLetter)>> {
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
    found.sort_by_key(|(_, letter)| letter.failed_at_ms);
    Ok(found)
}

async fn send_again(courier: &Courier, letter: DeadLetter) -> Result<(Receiver, Answer)> {
    // A dead letter of the first release contains a state instead of a message.
    let message = letter.value.filter(|_| letter.partition < 0);
    let message = message.context("this dead letter has no message")?;
    let to = String::from_utf8(letter.key.unwrap_or_default())?;
    let to: Receiver = to.parse().map_err(|why: String| anyhow!(why))?;
    let answer = courier.send_again(&to, &message).await;
    Ok((to, answer))
}

#[cfg(test)]
mod tests;
