//! Tests mails about many sites while notifiers and the mail server fail. At the end, each recipient must have been
//! told the current state of each site.
//!
//! With `MAIL_TRANSITIONS=2000`, the test runs longer. With `--nocapture`, it prints how many mails were sent and
//! repeated.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use anyhow::{Result, ensure};
use common::avro::Encoder;
use common::now_ms;
use common::schema::{ObjectState, STATE};
use e2e::{Service, Topics, published, run_test, until};
use test_servers::mail::{At, Message, Outcome};
use test_servers::{Answer, MailCatcher, MailOptions};

const SITES: usize = 200;
const PAUSE: Duration = Duration::from_millis(40);
/// An attack that lasts longer than this must be mailed. Shorter ones may be left out.
const LONG_MS: i64 = 4_000;
const RECIPIENTS: [&str; 3] = ["a@example.com", "b@example.com", "c@example.com"];
const ROUTES: &str = r#"
[[routes]]
name = "all"
recipients = ["a@example.com", "b@example.com", "c@example.com"]
"#;

/// A random number generator (`SplitMix64`) that gives the same numbers in each run.
struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((z ^ (z >> 31)) % end as u64).unwrap_or(0)
    }
}

/// The states of all sites. The test publishes each change, as a state service does.
struct Sites {
    topics: Topics,
    encoder: Encoder<ObjectState>,
    states: BTreeMap<String, ObjectState>,
    /// The attacks that have lasted longer than [`LONG_MS`]: the site, and when the attack began in ms since 1970.
    long: Vec<(String, i64)>,
}

impl Sites {
    /// Puts a site under attack, or ends its attack.
    async fn change(&mut self, number: usize) -> Result<()> {
        let id = format!("s{number:03}.example.com");
        let before = self.states.get(&id);
        let is_attacked = before.is_some_and(|state| state.verdict == "UNDER_ATTACK");
        let now = now_ms();
        if let Some(before) = before.filter(|_| is_attacked)
            && now - before.since_ms > LONG_MS
        {
            self.long.push((id.clone(), before.since_ms));
        }
        let verdict = if is_attacked { "CLEAR" } else { "UNDER_ATTACK" };
        let state = published(&id, verdict, before);
        let value = self.encoder.encode(&state)?;
        let (topics, key) = (&self.topics, id.as_bytes());
        let topic = &topics.names().states;
        topics.produce(topic, None, Some(key), Some(&value)).await?;
        self.states.insert(id, state);
        Ok(())
    }
}

/// What the mails to one recipient say, without repeated mails: when each mail was written, and for each site in it
/// whether the site is under attack.
fn told(mails: &[Message], to: &str) -> Vec<(i64, BTreeMap<String, bool>)> {
    let mut seen = BTreeSet::new();
    let own = mails.iter().filter(|mail| mail.to == [to]);
    let new = own.filter(|mail| seen.insert(mail.header("Message-ID")));
    new.map(|mail| {
        let mut said = BTreeMap::new();
        let mut is_attacked = false;
        for line in mail.text().lines() {
            let line = line.trim_end();
            is_attacked = match line {
                _ if line.ends_with("UNDER ATTACK:") || line.ends_with("UNDER ATTACK.") => true,
                _ if line.ends_with("CLEAR:") || line.ends_with("CLEAR.") => false,
                _ => is_attacked,
            };
            let site = line.split_whitespace().next().unwrap_or_default();
            if site.ends_with(".example.com") {
                said.insert(site.to_owned(), is_attacked);
            }
        }
        let date = mail_parser::MessageParser::default().parse(&mail.raw);
        let date = date.and_then(|parsed| Some(parsed.date()?.to_timestamp()));
        (date.unwrap_or_default() * 1_000, said)
    })
    .collect()
}

/// Returns a sentence for each site about which a recipient was told something wrong or nothing.
fn mistakes(sites: &Sites, mails: &[Message]) -> Vec<String> {
    let mut mistakes = Vec::new();
    for to in RECIPIENTS {
        let told = told(mails, to);
        let known = |id: &str, until_ms: i64| {
            let before = told.iter().filter(|(at_ms, _)| *at_ms <= until_ms);
            before
                .filter_map(|(_, said)| said.get(id))
                .next_back()
                .copied()
        };
        for (id, state) in &sites.states {
            let is_attacked = state.verdict == "UNDER_ATTACK";
            if known(id, i64::MAX).unwrap_or(false) != is_attacked {
                mistakes.push(format!("{to} does not know that {id} is {}", state.verdict));
            }
        }
        for (id, since_ms) in &sites.long {
            let is_told = told
                .iter()
                .any(|(at_ms, said)| at_ms > since_ms && said.contains_key(id));
            if !is_told && known(id, *since_ms) != Some(true) {
                mistakes.push(format!(
                    "{to} never heard of the attack on {id} at {since_ms}"
                ));
            }
        }
    }
    mistakes
}

/// Injects a random fault. Returns true if the fault can come after the server has accepted a mail, but before the
/// notifier has stored that.
async fn break_something(
    random: &mut Random,
    notifiers: &mut [Service],
    catcher: &mut MailCatcher,
) -> Result<bool> {
    let notifier = &mut notifiers[random.below(2)];
    let refused = |at| Answer::Temporary(at, "try later".into());
    let fault = random.below(10);
    match fault {
        0 => {
            notifier.kill().await?;
            notifier.restart().await?;
        }
        1 => {
            ensure!(notifier.terminate().await? == 0);
            notifier.restart().await?;
        }
        2 => {
            // This is longer than the session timeout of the notifiers' consumer group. So another notifier takes over.
            notifier.pause()?;
            tokio::time::sleep(Duration::from_secs(8)).await;
            notifier.resume()?;
        }
        3 => catcher.script(std::iter::repeat_n(refused(At::Rcpt), 6)),
        4 => catcher.script(std::iter::repeat_n(refused(At::Data), 6)),
        5 => catcher.script(std::iter::repeat_n(Answer::CloseBeforeData, 12)),
        6 => catcher.script([true, false].map(|keep| Answer::CloseAfterData { keep })),
        7 => {
            let why = "5.7.1 Client host rejected: Access denied".to_owned();
            catcher.script(std::iter::repeat_n(Answer::Permanent(At::Rcpt, why), 6));
        }
        8 => {
            catcher.close();
            tokio::time::sleep(Duration::from_secs(1)).await;
            catcher.open().await?;
        }
        _ => catcher.script([Answer::Slow(Duration::from_secs(3))]),
    }
    Ok(matches!(fault, 0 | 2 | 8))
}

#[tokio::test(flavor = "multi_thread")]
async fn everybody_knows_the_truth_in_the_end() -> Result<()> {
    let transitions = std::env::var("MAIL_TRANSITIONS").ok();
    let transitions = transitions.map_or(Ok(400), |number| number.parse::<usize>())?;
    run_test("mail-faults", async |app| {
        let topics = app.topics()?;
        let topic = topics.names().states.clone();
        topics.create(&topic, 4).await?;
        let mut catcher = MailCatcher::start(MailOptions::default()).await?;
        let url = format!("smtp://{}", catcher.address());
        let flags = [
            ("group-wait", "200ms"),
            ("group-interval", "500ms"),
            ("keep-firing-for", "1s"),
            ("retry-pause", "50ms"),
            ("retry-pause-max", "1s"),
        ];
        let mut notifiers = Vec::new();
        for name in ["n1", "n2"] {
            notifiers.push(app.notifier(name, &url, ROUTES, &flags)?);
        }
        for notifier in &notifiers {
            notifier.ready().await?;
        }
        let mut random = Random(7);
        let mut sites = Sites {
            encoder: topics.registry().encoder(&topic, STATE).await,
            topics,
            states: BTreeMap::new(),
            long: Vec::new(),
        };
        let (mut faults, mut interruptions) = (0, 0);
        for number in 0..transitions {
            sites.change(random.below(SITES)).await?;
            // This pause spreads the changes over time. It does not wait for a condition.
            tokio::time::sleep(PAUSE).await;
            if number % 40 == 39 {
                let interrupts = break_something(&mut random, &mut notifiers, &mut catcher).await?;
                interruptions += usize::from(interrupts);
                faults += 1;
            }
        }
        catcher.behave();
        let look = async || Ok(mistakes(&sites, &catcher.messages()));
        let patience = Duration::from_secs(60);
        until("the recipients know the truth", patience, look, Vec::is_empty).await?;

        let mails = catcher.messages();
        let mut ids: HashMap<String, usize> = HashMap::new();
        let mut texts: HashMap<(String, String), String> = HashMap::new();
        for mail in &mails {
            let id = mail.header("Message-ID").unwrap_or_default();
            *ids.entry(id.clone()).or_default() += 1;
            let first = texts.entry((mail.to.concat(), mail.text())).or_insert(id.clone());
            ensure!(*first == id, "the same text has two Message-IDs: {}", mail.text());
        }
        ids.retain(|_, times| *times > 1);
        let repeated = ids.len();
        let attempts = catcher.attempts();
        // The numbers of the accepted mails for which a notifier did not get the server's reply.
        let unheard = attempts.iter().filter_map(|attempt| match attempt.outcome {
            Outcome::ClosedAfterData(Some(number)) | Outcome::NotHeard(number) => Some(number),
            _ => None,
        });
        let unheard: BTreeSet<usize> = unheard.collect();
        println!(
            "{transitions} transitions, {faults} faults, {} attempts, {} mails, {repeated} of them repeated, \
             {} answers lost, {} long attacks",
            attempts.len(),
            mails.len(),
            unheard.len(),
            sites.long.len(),
        );
        // Only these mails may be repeated, and for each interruption at most one mail to each recipient.
        for mail in mails.iter().filter(|mail| unheard.contains(&mail.number)) {
            ids.remove(&mail.header("Message-ID").unwrap_or_default());
        }
        let most = interruptions * RECIPIENTS.len();
        ensure!(ids.len() <= most, "repeated after {interruptions} interruptions: {ids:?}");
        Ok(())
    })
    .await
}
