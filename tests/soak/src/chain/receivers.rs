//! The mailbox, the chat, the pager and the dead man's switch. They turn what the notifier sends into observations.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    ops::RangeInclusive,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::Result;
use axum::{
    Json, Router,
    extract::State,
    http::StatusCode,
    routing::{get, post},
};
use parking_lot::Mutex;
use serde_json::{Value, json};
use test_servers::{MailCatcher, MailOptions, mail::Message};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
};

use super::{
    ChainScenario,
    agents::{AgentPair, PAIRS, SOLO},
    checker::{Cause, Channel, Observation, OutageSign},
    installation::Installation,
    pager::{Pager, PagerError, PagerEvent, ROUTING_KEY},
    timeline::Timeline,
};
use crate::now_ms;

pub(super) struct Receivers {
    timeline: Arc<Timeline>,
    scenario: ChainScenario,
    pub(super) mailbox: MailCatcher,
    /// Leads to `mailbox`, while `is_mail_up` is true.
    pub(super) smtp_url: String,
    pub(super) is_mail_up: watch::Sender<bool>,
    is_chat_up: AtomicBool,
    is_pager_up: AtomicBool,
    /// The pager is at `/pager`, the chat at `/chat`, and the dead man's switch at `/heartbeat`.
    pub(super) url: String,
    pager: Mutex<Pager>,
    /// The keys of the alerts that the notifier's journal may have lost, and whether a mail has said so.
    orphans: Mutex<BTreeMap<String, bool>>,
    /// The number of alerts that the pager has opened or repeated.
    pub(super) pages: AtomicUsize,
    /// The subject of each mail.
    pub(super) subjects: Mutex<Vec<String>>,
}

/// Words that identify a warning, in this release and in the last one.
const WARNINGS: [(&str, Cause); 10] = [
    ("cannot be used. Alarms still work", Cause::ReportsLost),
    ("may be locked out", Cause::LoginRefused),
    ("stopped reporting on some objects", Cause::VotersLost),
    ("on an agent that has stopped", Cause::StaleVotes),
    ("raised no alarm", Cause::TroubleMissed),
    ("do not reach their recipients", Cause::ChannelDown),
    ("with other routes", Cause::RecipientsMissing),
    ("Kafka or the state service of", Cause::Stops),
    ("have both restarted", Cause::UncleanStop),
    ("has lost records", Cause::RecordsLost),
];

/// Passes connections to `server`, and closes them all while `is_up` is false.
async fn forward(listener: TcpListener, server: SocketAddr, is_up: watch::Receiver<bool>) {
    while let Ok((mut client, _)) = listener.accept().await {
        let mut is_up = is_up.clone();
        tokio::spawn(async move {
            let mut server = TcpStream::connect(server).await?;
            tokio::select! {
                biased;
                _ = is_up.wait_for(|is_up| !is_up) => {}
                _ = copy_bidirectional(&mut client, &mut server) => {}
            }
            anyhow::Ok(())
        });
    }
}

fn route(name: &str, to: &str, rest: &str) -> String {
    format!("[[routes]]\nname = '{name}'\nrecipients = ['{to}']\n{rest}\n")
}

fn sites() -> impl Iterator<Item = String> {
    PAIRS.into_iter().flat_map(AgentPair::routed_sites)
}

impl Receivers {
    pub(super) async fn start(
        timeline: Arc<Timeline>,
        installation: &Installation,
        tasks: &mut JoinSet<()>,
    ) -> Result<Arc<Self>> {
        let app = &installation.app;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let options = MailOptions {
            folder: Some(app.folder().join("mail")),
            ..MailOptions::default()
        };
        let mailbox = MailCatcher::start(options).await?;
        let smtp = TcpListener::bind("127.0.0.1:0").await?;
        let smtp_url = format!("smtp://{}", smtp.local_addr()?);
        let (is_mail_up, is_up) = watch::channel(true);
        tasks.spawn(forward(smtp, mailbox.address(), is_up));
        let receivers = Arc::new(Self {
            timeline,
            scenario: installation.scenario,
            mailbox,
            smtp_url,
            is_mail_up,
            is_chat_up: true.into(),
            is_pager_up: true.into(),
            url: format!("http://{}", listener.local_addr()?),
            pager: Mutex::default(),
            orphans: Mutex::default(),
            pages: 0.into(),
            subjects: Mutex::default(),
        });
        let beat = async |State(all): State<Arc<Self>>| all.timeline.add(Observation::Heartbeat);
        let page = async |State(all): State<Arc<Self>>, Json(event): Json<Value>| all.page(&event);
        let chat = async |State(all): State<Arc<Self>>, text: String| all.read_chat(&text);
        let router = Router::new()
            .route("/chat", post(chat))
            .route("/heartbeat", get(beat))
            .route("/pager", post(page));
        let server = axum::serve(listener, router.with_state(Arc::clone(&receivers)));
        tasks.spawn(async { drop(server.await) });
        tasks.spawn(Arc::clone(&receivers).read_mails(app.id().to_owned()));
        Ok(receivers)
    }

    /// The routes of the notifier, without the pager. Each site has a recipient of its own, so that the subject of a mail
    /// says all.
    pub(super) fn routes(&self) -> String {
        let mut routes = route(
            "operators",
            "ops@example.com",
            "objects = []\nagents = true",
        );
        let chat = format!("webhook+{}/chat", self.url);
        routes += &route(
            "chat",
            &chat,
            "template = 'mattermost'\nobjects = []\noutages = true",
        );
        for site in sites().chain([SOLO.to_owned()]) {
            routes += &route(
                &site,
                &format!("desk@{site}"),
                &format!("objects = ['{site}']"),
            );
        }
        routes
    }

    pub(super) fn pager_route(&self) -> String {
        let pager = format!("webhook+{}/pager#receiver={ROUTING_KEY}", self.url);
        route(
            "pager",
            &pager,
            "template = 'pagerduty'\nobjects = ['*.example']\noutages = true",
        )
    }

    /// Makes the mail server and the chat, and the pager, work or fail.
    pub(super) fn set_channels(&self, are_mail_and_chat_up: bool, is_pager_up: bool) {
        self.timeline.note(&format!(
            "mail and chat are up: {are_mail_and_chat_up}; the pager is up: {is_pager_up}"
        ));
        self.is_mail_up.send_replace(are_mail_and_chat_up);
        self.is_chat_up.store(are_mail_and_chat_up, Relaxed);
        self.is_pager_up.store(is_pager_up, Relaxed);
    }

    /// Only the chat can be told that the mail server is down. All else is read from the mails.
    fn read_chat(&self, text: &str) -> Result<&'static str, StatusCode> {
        if !self.is_chat_up.load(Relaxed) {
            return Err(StatusCode::SERVICE_UNAVAILABLE);
        }
        if text.contains("Cause: smtp") {
            self.timeline.add(Observation::Warned(Cause::ChannelDown));
        }
        Ok("ok")
    }

    fn page(&self, event: &Value) -> Result<(StatusCode, Json<Value>), StatusCode> {
        if !self.is_pager_up.load(Relaxed) {
            return Err(StatusCode::SERVICE_UNAVAILABLE);
        }
        let (action, key, summary) = (
            &event["event_action"],
            &event["dedup_key"],
            &event["payload"]["summary"],
        );
        self.timeline
            .note(&format!("pager: {action} {key} {summary}"));
        self.pages
            .fetch_add(usize::from(action == "trigger"), Relaxed);
        let mut pager = self.pager.lock();
        let accepted = pager.accept(event, now_ms());
        self.show_alerts(&pager);
        match accepted {
            Ok(kind) => {
                if kind == PagerEvent::Warning {
                    self.timeline.add(Observation::Warned(Cause::Undelivered));
                }
                let body =
                    json!({"status": "success", "message": "Event processed", "dedup_key": key});
                Ok((StatusCode::ACCEPTED, Json(body)))
            }
            Err(PagerError::RateLimited) => Err(StatusCode::TOO_MANY_REQUESTS),
            Err(PagerError::Invalid(field)) => {
                self.timeline
                    .add(Observation::PagerRefused(field.to_owned()));
                Err(StatusCode::BAD_REQUEST)
            }
        }
    }

    fn show_alerts(&self, pager: &Pager) {
        let mut sources: BTreeSet<_> = pager.open.values().collect();
        for site in sites() {
            let is_open = sources.remove(&site);
            self.timeline
                .add(Observation::Shown(Channel::Pager, site, Some(is_open)));
        }
        self.timeline.add(Observation::Signalled(
            OutageSign::OutageAlert,
            !sources.is_empty(),
        ));
    }

    pub(super) fn open_alerts(&self) -> BTreeSet<String> {
        self.pager.lock().open.keys().cloned().collect()
    }

    /// Notes that the notifier may have lost the keys of the open alerts, apart from the `stored` ones.
    pub(super) fn orphan_alerts(&self, stored: &BTreeSet<String>) {
        let lost = &self.open_alerts() - stored;
        self.orphans
            .lock()
            .extend(lost.into_iter().map(|key| (key, false)));
    }

    /// Resolves the orphaned alerts of sites that are not `attacked`, as an operator does if a mail asks for it.
    pub(super) fn resolve_orphans(&self, attacked: &BTreeSet<String>) {
        let (mut orphans, mut pager) = (self.orphans.lock(), self.pager.lock());
        pager
            .open
            .retain(|key, source| attacked.contains(source) || orphans.get(key) != Some(&true));
        orphans.retain(|key, _| pager.open.contains_key(key));
        self.show_alerts(&pager);
    }

    async fn read_mails(self: Arc<Self>, application_id: String) {
        let (mut read, mut interrupted) = (0, BTreeSet::new());
        loop {
            let mails = self
                .mailbox
                .wait_for_count(read + 1, Duration::from_hours(1))
                .await;
            for mail in mails.unwrap_or_default().iter().skip(read) {
                read += 1;
                self.read_mail(
                    mail,
                    ["Kafka", "notifier", &application_id],
                    &mut interrupted,
                );
            }
        }
    }

    fn read_mail<'c>(
        &self,
        mail: &Message,
        components: [&'c str; 3],
        interrupted: &mut BTreeSet<&'c str>,
    ) {
        let subject = mail.subject();
        self.subjects.lock().push(subject.clone());
        self.timeline
            .note(&format!("mail {}: {subject}", mail.number));
        if let Some(site) = mail.to.iter().find_map(|to| to.strip_prefix("desk@")) {
            self.timeline.add(Observation::Mailed(site.to_owned()));
            let says = |verdict: &str| subject.contains(&format!("{verdict} {site}"));
            let has_ended = says(&self.scenario.title(false))
                || ["STATE LOST", "ALARM EXPIRED", "DISMISSED", "ALERTS ENDED"]
                    .into_iter()
                    .any(says);
            let shown = (says(&self.scenario.title(true)) || has_ended).then_some(!has_ended);
            return self
                .timeline
                .add(Observation::Shown(Channel::Mail, site.to_owned(), shown));
        }
        let text = mail.text().split_whitespace().collect::<Vec<_>>().join(" ");
        self.timeline.note(&text);
        for cause in warnings(&subject, &text) {
            self.timeline.add(Observation::Warned(cause));
        }
        if text.contains("stays open") {
            self.orphans
                .lock()
                .values_mut()
                .for_each(|is_told| *is_told = true);
        }
        for part in subject.split("; ") {
            let named = components.into_iter().filter(|name| part.contains(name));
            if part.contains("ALERTING RESTORED") {
                named.for_each(|name| _ = interrupted.remove(name));
            } else if part.contains("ALERTING INTERRUPTED") {
                interrupted.extend(named);
            }
        }
        self.timeline.add(Observation::Signalled(
            OutageSign::OutageMail,
            !interrupted.is_empty(),
        ));
        if subject.contains("ALERTING RESTORED") {
            self.timeline.add(Observation::Restored);
        }
        if text.contains("from this period may be missing")
            || text.contains("from this time may be missing")
        {
            self.timeline
                .add(Observation::Gap(period(&text).unwrap_or(0..=0)));
        }
    }
}

/// The causes of the warnings in a mail.
fn warnings(subject: &str, text: &str) -> Vec<Cause> {
    let mut causes: Vec<_> = WARNINGS
        .into_iter()
        .filter(|(words, _)| text.contains(words))
        .map(|(_, cause)| cause)
        .collect();
    if subject.contains("AGENT SILENT") {
        causes.push(Cause::AgentSilent);
    }
    if subject.contains("TOO FEW AGENTS") && has_flag_to_paste(text) {
        causes.push(Cause::TooFewSteadyAgents);
    }
    causes
}

fn has_flag_to_paste(text: &str) -> bool {
    let words: Vec<_> = text.split_whitespace().collect();
    words
        .windows(2)
        .any(|pair| pair[0].ends_with("--expect-agent") && pair[1].contains('='))
}

/// From the earliest to the latest time in the text of a mail.
fn period(text: &str) -> Option<RangeInclusive<i64>> {
    let words: Vec<_> = text.split_whitespace().collect();
    let times = words
        .windows(2)
        .filter_map(|pair| format!("{}T{}Z", pair[0], pair[1]).parse().ok());
    let times_ms = times.map(jiff::Timestamp::as_millisecond);
    Some(times_ms.clone().min()?..=times_ms.max()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_about_steady_agents_needs_the_flag_with_a_value() {
        let causes = |text| warnings("TOO FEW AGENTS a", text);
        assert_eq!(
            causes("set --expect-agent a=1m"),
            [Cause::TooFewSteadyAgents]
        );
        assert_eq!(causes("set --expect-agent for it"), []);
    }

    #[test]
    fn the_period_of_an_outage_is_read() {
        let text = "It was stuck from 1970-01-01 00:00:01 UTC to 1970-01-01 00:04:00 UTC (4 min).";
        assert_eq!(period(text), Some(1_000..=240_000));
    }
}
