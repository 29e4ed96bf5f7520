//! The scenes of the demo. Each step checks what it shows. The first step that fails ends the demo.

use anyhow::{Result, ensure};
use common::schema::{Basis, ObjectState, UNDETERMINED};
use test_servers::mail::Message;

use crate::cast::{AGENTS, BLOG, Cast, NEWS, SHOP, SITES};
use crate::narrator::{Narrator, seconds};
use crate::takeover;
use e2e::api::{Api, Set};
use e2e::{Application, TIMEOUT, eventually, until};

pub(crate) const CLEAR: &str = "CLEAR";
pub(crate) const UNDER_ATTACK: &str = "UNDER_ATTACK";

/// Plays all scenes, in order.
///
/// # Errors
/// A step has failed. The scenes after it are not played.
pub(crate) async fn tell(
    app: &Application,
    cast: &mut Cast,
    narrator: &mut Narrator,
) -> Result<()> {
    let what = "two instances and the notifier are ready";
    narrator.step(what, cast.enter(app)).await?;
    // The owner of the shop will be killed. So show the page of the other instance.
    let [a, _] = cast.apis().await?;
    let owner = &takeover::owner_of_shop(&a).await?;
    let page = takeover::survivor(cast, owner).await?;
    narrator.note(&format!("watch it at {} in a browser", page.url()));
    for service in cast.instances() {
        narrator.note(&format!(
            "instance {}  {}",
            service.name(),
            service.url().await?
        ));
    }
    reports_flow(app, cast, narrator).await?;
    one_agent_is_outvoted(cast, narrator).await?;
    the_attack(app, cast, narrator).await?;
    mail(cast, narrator, "The mail arrives", UNDER_ATTACK).await?;
    any_instance(cast, narrator).await?;
    an_override(cast, narrator).await?;
    let dead = takeover::the_owner_dies(cast, narrator).await?;
    the_attack_ends(app, cast, narrator, &dead).await?;
    mail(cast, narrator, "The second mail arrives", CLEAR).await?;
    nothing_else(app, cast, narrator).await?;
    takeover::the_dead_come_back(cast, narrator, &dead).await
}

async fn reports_flow(app: &Application, cast: &mut Cast, narrator: &mut Narrator) -> Result<()> {
    narrator.chapter(&format!("{AGENTS} agents report on {} sites", SITES.len()));
    cast.agents_see(app, None).await?;
    cast.one_agent_errs(app)?;
    let apis = cast.apis().await?;
    let both = narrator.step(
        "both instances process reports",
        until(
            "both instances process reports",
            TIMEOUT,
            async || counts(&apis).await,
            |counts| counts.iter().all(|count| *count > 20.0),
        ),
    );
    let counts = both.await?;
    narrator.note(&format!(
        "a: {} records, b: {} records",
        counts[0], counts[1]
    ));
    let quiet = async || {
        for site in SITES {
            let state = apis[0].state(site).await?;
            ensure!(state.verdict == CLEAR, "{site} is {}", state.verdict);
        }
        Ok(())
    };
    let what = "every site is CLEAR";
    narrator.step(what, eventually(what, TIMEOUT, quiet)).await
}

async fn counts(apis: &[Api; 2]) -> Result<[f64; 2]> {
    let processed = async |api: &Api| {
        let metrics = api.metrics().await?;
        anyhow::Ok(metrics.sum("shared_state_records_processed_total", &[]))
    };
    Ok([processed(&apis[0]).await?, processed(&apis[1]).await?])
}

async fn one_agent_is_outvoted(cast: &Cast, narrator: &mut Narrator) -> Result<()> {
    narrator.chapter(&format!("One agent is wrong about {NEWS}"));
    let [api, _] = cast.apis().await?;
    let what = format!("it says {UNDER_ATTACK}, and the others outvote it");
    let outvoted = until(&what, TIMEOUT, async || api.state(NEWS).await, is_outvoted);
    let state = narrator.step(&what, outvoted).await?;
    narrator.note(&votes(&state));
    Ok(())
}

fn is_outvoted(state: &ObjectState) -> bool {
    state.verdict == CLEAR && state.votes.iter().any(|vote| vote.verdict == UNDER_ATTACK)
}

async fn the_attack(app: &Application, cast: &mut Cast, narrator: &mut Narrator) -> Result<()> {
    narrator.chapter(&format!("A wave of requests hits {SHOP}"));
    cast.agents_see(app, Some(SHOP)).await?;
    let [a, _] = cast.apis().await?;
    let state = turns(&a, narrator, UNDER_ATTACK).await?;
    narrator.note(&votes(&state));
    Ok(())
}

/// Waits until the votes of the agents give the shop this verdict.
async fn turns(api: &Api, narrator: &Narrator, verdict: &str) -> Result<ObjectState> {
    let what = format!("the vote turns: {SHOP} is {verdict}");
    let look = async || api.state(SHOP).await;
    let wanted = |state: &ObjectState| state.verdict == verdict && state.basis == Basis::Votes;
    narrator
        .step(&what, until(&what, TIMEOUT, look, wanted))
        .await
}

fn votes(state: &ObjectState) -> String {
    let votes = state.votes.iter();
    let votes: Vec<_> = votes
        .map(|v| format!("{} {}", v.agent_id, v.verdict))
        .collect();
    format!("version {}: {}", state.version, votes.join(", "))
}

async fn mail(cast: &Cast, narrator: &mut Narrator, title: &str, verdict: &str) -> Result<()> {
    narrator.chapter(title);
    let what = format!("a mail says that {SHOP} is {verdict}");
    let begin = format!("{} {SHOP}", verdict.replace('_', " "));
    let wanted = |mail: &Message| mail.subject().starts_with(&begin);
    let mail = narrator
        .step(&what, cast.mail.wait_for(wanted, TIMEOUT))
        .await?;
    narrator.note(&format!("Subject: {}", narrator.strong(mail.subject())));
    narrator.note(&format!("To:      {}", mail.to.join(", ")));
    Ok(())
}

async fn any_instance(cast: &Cast, narrator: &mut Narrator) -> Result<()> {
    narrator.chapter("Any instance answers for any site");
    let apis = cast.apis().await?;
    let same = takeover::same_at_both(&apis);
    let what = format!("GET /v1/objects/{SHOP} is the same at a and at b");
    narrator.step(&what, same).await?;
    let owner = async || {
        let (a, b) = (apis[0].cluster().await?, apis[1].cluster().await?);
        let owner = a.owner_of(SHOP).map(str::to_owned);
        // The lag of the standbys changes between the two requests.
        let owners = [&a, &b].map(|one| Vec::from_iter(one.tasks.iter().map(|task| &task.owner)));
        ensure!(owners[0] == owners[1], "a: {a:?}, b: {b:?}");
        Ok((a.partition_of(SHOP), owner))
    };
    let what = "both know who owns what";
    let (partition, owner) = narrator
        .step(what, eventually(what, TIMEOUT, owner))
        .await?;
    let owner = narrator.strong(owner.as_deref().unwrap_or("nobody"));
    narrator.note(&format!(
        "{SHOP} is on partition {partition}, at instance {owner}"
    ));
    Ok(())
}

async fn an_override(cast: &Cast, narrator: &mut Narrator) -> Result<()> {
    narrator.chapter(&format!("An operator overrides the vote on {BLOG}"));
    let apis = cast.apis().await?;
    let set = Set {
        verdict: UNDER_ATTACK,
        operator: Some("demo"),
        note: Some("a drill"),
        expires_in: Some("10m"),
    };
    let what = format!("PUT {UNDER_ATTACK} at b is applied");
    narrator.step(&what, apis[1].set(BLOG, &set)).await?;
    let what = format!("both instances say {UNDER_ATTACK}, by override of demo");
    let seen = both_say(&apis, UNDER_ATTACK, Basis::Override);
    narrator.step(&what, seen).await?;
    let what = "DELETE of the override at a is applied";
    narrator.step(what, apis[0].clear(BLOG)).await?;
    let what = format!("both instances say {CLEAR}, by vote");
    narrator
        .step(&what, both_say(&apis, CLEAR, Basis::Votes))
        .await
}

/// Checks that both instances return this verdict for the blog, decided in this way.
async fn both_say(apis: &[Api; 2], verdict: &str, basis: Basis) -> Result<()> {
    for api in apis {
        let state = api.state(BLOG).await?;
        let said = state.verdict == verdict && state.basis == basis;
        ensure!(said, "{} says {state:?}", api.url());
    }
    Ok(())
}

async fn the_attack_ends(
    app: &Application,
    cast: &mut Cast,
    narrator: &mut Narrator,
    dead: &str,
) -> Result<()> {
    narrator.chapter("The wave ends");
    cast.agents_see(app, None).await?;
    let survivor = takeover::survivor(cast, dead).await?;
    let state = turns(&survivor, narrator, CLEAR).await?;
    narrator.note(&votes(&state));
    let lasted = state.since_ms - takeover::attack_since(app).await?;
    let lasted = std::time::Duration::from_millis(u64::try_from(lasted)?);
    narrator.note(&format!("it was under attack for {}", seconds(lasted)));
    Ok(())
}

/// Checks that the killed instance caused no loss and no repetition: the states topic has each version of the shop's
/// state once, and each change was mailed once.
async fn nothing_else(app: &Application, cast: &Cast, narrator: &mut Narrator) -> Result<()> {
    narrator.chapter("Nothing was lost, and nothing happened twice");
    let topics = app.topics()?;
    let once = async {
        let states = topics.states_of(SHOP).await?;
        let states: Vec<_> = states.into_iter().flatten().collect();
        let versions: Vec<_> = states.iter().map(|s| s.version).collect();
        ensure!(versions == (1..=4).collect::<Vec<_>>(), "{states:#?}");
        let verdicts: Vec<_> = states.iter().map(|s| s.verdict.clone()).collect();
        ensure!(
            verdicts == [UNDETERMINED, CLEAR, UNDER_ATTACK, CLEAR],
            "{states:#?}"
        );
        Ok(verdicts)
    };
    let what = format!("the topic of states has each version of {SHOP} once");
    let verdicts = narrator.step(&what, once).await?;
    narrator.note(&verdicts.join(" → "));
    let mailed = async {
        let mut last = std::collections::BTreeMap::new();
        for record in topics.read(&topics.names().states).await? {
            last.insert(record.partition, record.offset);
        }
        let group = format!("{}.notifier", app.id());
        let look = async || topics.committed(&group, &topics.names().states).await;
        let done = "the notifier has committed every state";
        until(done, TIMEOUT, look, |at| {
            let mut last = last.iter();
            last.all(|(partition, offset)| at.get(partition) > Some(offset))
        })
        .await?;
        let mails = cast.mail.messages();
        let about = |mail: &&Message| mail.subject().contains(SHOP);
        let subjects: Vec<_> = mails.iter().filter(about).map(Message::subject).collect();
        ensure!(subjects.len() == 2, "{subjects:#?}");
        let is_needless = mails.iter().any(|mail| mail.subject().contains(NEWS));
        ensure!(!is_needless, "the wrong agent has caused a mail");
        Ok(mails.len())
    };
    let what =
        format!("the notifier is done: exactly two mails about {SHOP}, and none about {NEWS}");
    let all = narrator.step(&what, mailed).await?;
    narrator.note(&format!(
        "{all} mails in all; the others are about the override on {BLOG}"
    ));
    Ok(())
}
