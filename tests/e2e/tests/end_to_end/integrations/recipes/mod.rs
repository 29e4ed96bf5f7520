//! Real monitors, set up by pasting from `docs/guides/monitors.md`, watch a site through outages, silences and restarts. Each
//! outage that two monitors let through must be mailed once, and so must its end. Any other mail is wrong.
//!
//! The order of the episodes is random. `SEED=7` repeats the order of a run that has printed this seed.

use std::{
    fs,
    hash::{DefaultHasher, Hash, Hasher as _},
    sync::Arc,
    time::Instant,
};

use anyhow::{Context as _, Result, ensure};
use common::now_ms;
use e2e::{Api, TIMEOUT, installed, run_test, until};
use reqwest::{Method, header};
use serde_json::{Value, json};
use test_servers::{MailCatcher, MailOptions, mail::Message};

mod monitor;
mod site;

use monitor::{ALERTMANAGER, BLACKBOX, Monitor, PROMETHEUS, list, recipe};
use site::{Health, SHOP, Site};

/// Berlin has no Alertmanager, and the others have one.
const PLACES: [&str; 3] = ["berlin", "paris", "rome"];
/// The SHA-256 of `token-of-berlin` and so on.
const TOKEN_HASHES: [&str; 3] = [
    "dc992937f856bedd4fc879071943120778a1235415cd6c74d1f5be0c13c7794c",
    "1a33777f59dc3298f429c97a28227f4900c3124810627eacc9b1d097af0057dd",
    "13330c967fd61906532780c60b4dc3865a2c6177888de355471f65605ef73208",
];
/// The operator, whose token is `token-of-ann`.
const OPERATOR: &str = "[[tokens]]\nname = 'ann'\nroles = ['operate']
sha256 = 'a3656c50c59b9dd17e7b7539929effb20169a63d77b0453e14162984b611c5f8'\n";
/// The alerts that fire during each outage.
const PROBE_ALERTS: [&str; 2] = ["ProbeFailed", "SiteDown"];

/// Each episode begins and ends with a healthy site. A number is an index into [`PLACES`].
#[derive(Debug, Clone, Copy, Hash)]
enum Episode {
    /// The site gets slow and then fails. In the middle of the outage, one of its alerts ends.
    Outage,
    /// One place cannot reach the site.
    CutOff(usize),
    /// An outage begins while the Alertmanagers are silenced.
    BeginInSilence,
    /// An acknowledged outage ends while the Alertmanagers are silenced, and another one begins.
    EndInSilence,
    RestartPrometheus(usize),
    RestartAlertmanager(usize),
    /// An outage ends while a Prometheus is stopped, so it never sends the end.
    EndWithoutPrometheus(usize),
    /// An outage begins while a Prometheus is stopped.
    BeginWithoutPrometheus(usize),
}

struct Trial {
    site: Arc<Site>,
    monitors: Vec<Monitor>,
    api: Api,
    catcher: MailCatcher,
    /// The verdict of each mail that is due so far.
    due: Vec<&'static str>,
}

impl Trial {
    async fn play(&mut self, episode: Episode) -> Result<()> {
        match episode {
            Episode::Outage => {
                self.set(Health::Slow)?;
                self.wait_for(
                    &[
                        "SlowProbe",
                        "VerySlowProbe",
                        "CertificateExpires",
                        "DiskFull",
                    ],
                    true,
                )
                .await?;
                self.set(Health::Status503)?;
                self.mail("DOWN").await?;
                self.open_checks(&PLACES, &["HttpError", "ProbeFailed", "SiteDown"])
                    .await?;
                self.set(Health::Status404)?;
                self.open_checks(&PLACES, &PROBE_ALERTS).await?;
            }
            Episode::CutOff(at) => {
                self.set(Health::CutOffFrom(PLACES[at]))?;
                self.open_checks(&[PLACES[at]], &PROBE_ALERTS).await?;
                return self.set(Health::Fine);
            }
            Episode::BeginInSilence => {
                self.silence().await?;
                self.fail_in_silence().await?;
            }
            Episode::EndInSilence => {
                self.fail(&PLACES).await?;
                let path = format!("/v1/objects/{SHOP}/acknowledgement?wait=20s");
                self.api
                    .request(Method::PUT, &path, Some(&json!({})))
                    .await?
                    .json::<Value>()?;
                self.silence().await?;
                self.set(Health::Fine)?;
                self.wait_for(&PROBE_ALERTS, false).await?;
                self.open_checks(&PLACES[1..], &PROBE_ALERTS).await?;
                self.fail_in_silence().await?;
            }
            Episode::RestartPrometheus(at) | Episode::RestartAlertmanager(at) => {
                self.fail(&PLACES).await?;
                let monitor = &mut self.monitors[at];
                let server = match episode {
                    Episode::RestartPrometheus(_) => &mut monitor.prometheus,
                    _ => monitor.alertmanager.as_mut().context("no Alertmanager")?,
                };
                server.stop().await?;
                let stopped_ms = now_ms();
                server.start_again()?;
                self.votes_again(at, stopped_ms).await?;
            }
            Episode::EndWithoutPrometheus(at) => {
                self.fail(&PLACES).await?;
                self.monitors[at].prometheus.stop().await?;
                self.recover().await?;
                self.monitors[at].prometheus.start_again()?;
                return self.monitors[at].ready().await;
            }
            Episode::BeginWithoutPrometheus(at) => {
                self.monitors[at].prometheus.stop().await?;
                let others: Vec<&str> = PLACES
                    .into_iter()
                    .filter(|place| *place != PLACES[at])
                    .collect();
                self.fail(&others).await?;
                self.monitors[at].prometheus.start_again()?;
                self.votes_again(at, now_ms()).await?;
            }
        }
        self.recover().await
    }

    /// Changes the truth. No mail may have anticipated this.
    fn set(&self, health: Health) -> Result<()> {
        self.check_mails()?;
        *self.site.health.lock() = health;
        Ok(())
    }

    /// Begins an outage that these places report.
    async fn fail(&mut self, places: &[&str]) -> Result<()> {
        self.set(Health::Status404)?;
        self.mail("DOWN").await?;
        self.open_checks(places, &PROBE_ALERTS).await
    }

    /// Begins an outage, and then ends the silence that hides it.
    async fn fail_in_silence(&mut self) -> Result<()> {
        self.set(Health::Status404)?;
        self.wait_for(&PROBE_ALERTS, true).await?;
        self.check_mails()?;
        let ended_ms = now_ms();
        for monitor in &self.monitors {
            monitor.end_silence().await?;
        }
        self.mail("DOWN").await?;
        self.votes_again(1, ended_ms).await?;
        self.votes_again(2, ended_ms).await
    }

    async fn recover(&mut self) -> Result<()> {
        self.set(Health::Fine)?;
        self.mail("ALERTS ENDED").await
    }

    async fn silence(&self) -> Result<()> {
        for monitor in &self.monitors {
            monitor.silence().await?;
        }
        Ok(())
    }

    async fn wait_for(&self, alerts: &[&str], fire: bool) -> Result<()> {
        for monitor in &self.monitors {
            monitor.wait_for(alerts, fire).await?;
        }
        Ok(())
    }

    /// The agent, the alert's name and the time of the last report of each open check of the shop.
    async fn checks(&self) -> Result<Vec<(String, String, i64)>> {
        let answer = self
            .api
            .request(Method::GET, &format!("/v1/objects/{SHOP}/reports"), None)
            .await?;
        ensure!(
            answer.status.is_success() || answer.status == 404,
            "{answer:?}"
        );
        let word = |text: &Value| {
            text.as_str()
                .and_then(|text| text.split(' ').next())
                .unwrap_or_default()
                .to_owned()
        };
        let mut open = Vec::new();
        for agent in list(&answer.body) {
            for check in list(&agent["checks"]).filter(|check| check["open"] == true) {
                let at_ms = check["report"]["observed_at_ms"]
                    .as_i64()
                    .context("no time")?;
                open.push((word(&agent["agent_id"]), word(&check["check_id"]), at_ms));
            }
        }
        Ok(open)
    }

    /// Waits until exactly these places have exactly these checks open. Both lists are sorted.
    async fn open_checks(&self, places: &[&str], alerts: &[&str]) -> Result<()> {
        let wanted = places
            .iter()
            .flat_map(|place| alerts.iter().map(move |alert| format!("{place} {alert}")));
        let is_so = |open: &Vec<(String, String, i64)>| {
            open.iter()
                .map(|(agent, alert, _)| format!("{agent} {alert}"))
                .eq(wanted.clone())
        };
        until(
            &format!("{places:?} report {alerts:?}"),
            TIMEOUT,
            async || self.checks().await,
            is_so,
        )
        .await?;
        Ok(())
    }

    /// Waits until a place has reported the outage after this time.
    async fn votes_again(&self, at: usize, after_ms: i64) -> Result<()> {
        self.monitors[at].ready().await?;
        self.monitors[at].wait_for(&PROBE_ALERTS, true).await?;
        let is_so = |open: &Vec<(String, String, i64)>| {
            let new = open
                .iter()
                .filter(|(agent, _, at_ms)| agent == PLACES[at] && *at_ms > after_ms);
            new.count() == PROBE_ALERTS.len()
        };
        until(
            &format!("{} votes again", PLACES[at]),
            TIMEOUT,
            async || self.checks().await,
            is_so,
        )
        .await?;
        Ok(())
    }

    async fn mail(&mut self, verdict: &'static str) -> Result<()> {
        self.due.push(verdict);
        let what = format!("mail {} says {verdict}", self.due.len());
        let look = async || Ok(self.verdict_mails());
        until(&what, TIMEOUT, look, |mails| mails.len() >= self.due.len()).await?;
        self.check_mails()
    }

    /// The subjects of all mails, except those that confirm an acknowledgement.
    fn verdict_mails(&self) -> Vec<String> {
        let mut subjects: Vec<String> = self
            .catcher
            .messages()
            .iter()
            .map(Message::subject)
            .collect();
        subjects.retain(|subject| !subject.starts_with("ACKNOWLEDGED"));
        subjects
    }

    fn check_mails(&self) -> Result<()> {
        let subjects = self.verdict_mails();
        let fits = |(subject, verdict): (&String, &&str)| {
            subject.starts_with(&format!("{verdict} {SHOP}"))
        };
        let is_right = subjects.len() == self.due.len() && subjects.iter().zip(&self.due).all(fits);
        ensure!(is_right, "due: {:?}; sent: {subjects:#?}", self.due);
        Ok(())
    }
}

async fn play_in_random_order(name: &str, episodes: &[Episode]) -> Result<()> {
    installed(PROMETHEUS)?;
    installed(ALERTMANAGER)?;
    installed(BLACKBOX)?;
    let seed = std::env::var("SEED").map_or_else(|_| Ok(now_ms()), |seed| seed.parse())?;
    let mut episodes: Vec<_> = episodes.iter().copied().enumerate().collect();
    episodes.sort_by_key(|episode| {
        let mut hasher = DefaultHasher::new();
        (seed, episode).hash(&mut hasher);
        hasher.finish()
    });
    run_test(name, async |app| {
        let entry = recipe("access.toml")?;
        let entries = PLACES
            .iter()
            .zip(TOKEN_HASHES)
            .map(|(place, hash)| entry.replace("berlin", place).replace("HASH", hash));
        fs::write(
            app.folder().join("access.toml"),
            entries.collect::<String>() + OPERATOR,
        )?;
        let flags = [
            ("scenario", "site-down"),
            ("access-file", "access.toml"),
            ("partitions", "1"),
            ("incident-ends-after", "100ms"),
        ];
        let service = app.state_service("a", &flags)?;
        let catcher = MailCatcher::start(MailOptions::default()).await?;
        let routes = "[[routes]]\nname = 'all'\nrecipients = ['ops@example.com']";
        let notifier = app.notifier(
            "notifier",
            &format!("smtp://{}", catcher.address()),
            routes,
            &[("keep-firing-for", "")],
        )?;
        let (url, site) = (service.url().await?, Site::start().await?);
        let start = |place| {
            Monitor::start(
                app,
                place,
                place != "berlin",
                &site.address,
                url.trim_start_matches("http://"),
            )
        };
        let monitors: Vec<Monitor> = PLACES.into_iter().map(start).collect::<Result<_>>()?;
        service.ready().await?;
        notifier.ready().await?;
        for monitor in &monitors {
            monitor.ready().await?;
        }
        let login = [(header::AUTHORIZATION, "Bearer token-of-ann".parse()?)];
        let client = e2e::api::client_builder().default_headers(login.into_iter().collect());
        let api = Api::new(client.build()?, url);
        let mut trial = Trial {
            site,
            monitors,
            api,
            catcher,
            due: Vec::new(),
        };

        let began = Instant::now();
        for (_, episode) in episodes {
            println!("SEED={seed}, after {:.0?}: {episode:?}", began.elapsed());
            trial.play(episode).await?;
            trial.wait_for(&PROBE_ALERTS, false).await?;
            trial.open_checks(&[], &[]).await?;
        }
        trial.check_mails()?;
        let mails = trial.catcher.messages();
        println!(
            "{:.0?}: {:#?}",
            began.elapsed(),
            mails.iter().map(Message::subject).collect::<Vec<_>>()
        );
        ensure!(
            mails
                .iter()
                .any(|mail| mail.text().contains("ProbeFailed: the probe fails")),
            "no mail has the summary"
        );
        let topics = app.topics()?;
        ensure!(
            topics
                .states()
                .await?
                .iter()
                .flat_map(|(_, state)| state)
                .all(|state| state.object_id == SHOP)
        );
        ensure!(topics.dead_letters().await?.is_empty());
        for text in ["were refused", "needs attention"] {
            ensure!(
                service.log().lines_with(text).is_empty(),
                "the log says: {text}"
            );
        }
        // The recipe has taken no alert away from the team, and has given it none that a route had kept away.
        let paged = trial.site.paged.lock().clone();
        let has_all = ["ProbeFailed", "DiskFull", "TargetDown"]
            .iter()
            .all(|name| paged.contains(*name));
        ensure!(has_all && !paged.contains("SiteDown"), "{paged:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn real_monitors_cause_no_wrong_mail_and_miss_no_outage() -> Result<()> {
    use Episode::{EndInSilence, Outage, RestartPrometheus};
    play_in_random_order("recipes", &[Outage, EndInSilence, RestartPrometheus(0)]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn real_monitors_are_right_in_every_episode() -> Result<()> {
    let mut episodes = [
        Episode::Outage,
        Episode::BeginInSilence,
        Episode::EndInSilence,
    ]
    .repeat(2);
    // Paris stands for the places with an Alertmanager.
    for at in [0, 1] {
        episodes.extend([
            Episode::CutOff(at),
            Episode::RestartPrometheus(at),
            Episode::RestartAlertmanager(at + 1),
            Episode::EndWithoutPrometheus(at),
            Episode::BeginWithoutPrometheus(at),
        ]);
    }
    play_in_random_order("episodes", &episodes).await
}
