//! The variables of the templates.

use std::{cmp::Ordering, collections::BTreeMap, sync::Arc};

use common::schema::{
    Basis, Evidence, ObjectState, PER_SECOND, Severity,
    number::{label, readable},
    urls::{has_secrets, without_secrets},
    with_unit,
};
use itertools::Itertools as _;
use jiff::{Timestamp, tz::TimeZone};
use serde::Serialize;
use uuid::Uuid;

pub(super) use self::fields::SampleFields;
use self::{fields::FieldsData, findings::FindingData};
use crate::{
    config::Config,
    policy::{
        conditions::About,
        notice::{Notice, NoticeItem},
        subject::Subject,
    },
    routing::{DELETED, Level, RouteTarget, STATE_LOST, page_of},
};

mod agent;
mod fields;
mod findings;
mod watchdog;

/// Maximum number of characters of a text from outside.
const MAX_TEXT_CHARS: usize = 200;
/// Like [`MAX_TEXT_CHARS`], for the reason of a verdict. It can also name events and muted agents.
const MAX_WHY_CHARS: usize = 1_000;
/// Like [`MAX_TEXT_CHARS`], for the error of an outage or a warning.
const MAX_DETAIL_CHARS: usize = 400;
/// Evidence that was published longer ago than this, in ms, is shown with the time of its state. The attack can have grown
/// since then, because higher rates alone are not published.
const FRESH_MS: i64 = 60_000;
/// Maximum number of objects in a subject.
const MAX_NAMED: usize = 3;

#[derive(Debug, Serialize)]
pub(super) struct TemplateData {
    application_id: String,
    pub(super) subject: String,
    is_reminder: bool,
    /// See [`Notice::is_late`].
    is_late: bool,
    /// Is the text of agents left out, because the mail server has refused it?
    is_shortened: bool,
    /// Does one of the alarms stay until an operator releases it?
    has_held: bool,
    /// The objects by verdict, the most serious first.
    groups: Vec<Group>,
    /// The object, if the notice has only one.
    single: Option<ObjectData>,
    /// The runbooks and contacts for the objects, if the notice has several.
    guides: Vec<Guide>,
    /// The number of objects that follow in the next mails.
    left_out: usize,
    others_open: usize,
    /// Open incidents of other applications on the same hosts.
    related: Vec<RelatedData>,
    api_url: Option<String>,
    /// For a webhook: the name of its receiver.
    receiver: Option<String>,
}

#[derive(Debug, Serialize)]
struct RelatedData {
    application_id: String,
    name: String,
    verdict: String,
    url: Option<String>,
}

/// What the routes say about some of the objects.
#[derive(Debug, Serialize)]
struct Guide {
    runbook: Option<String>,
    contact: Option<String>,
    /// The first objects; `None` if this is for all of them.
    objects: Option<String>,
}

/// The objects with one verdict.
#[derive(Debug, Default, Serialize)]
struct Group {
    verdict: String,
    /// See [`ObjectData::title`].
    title: String,
    /// Does the recipient know these incidents? Always `false` in a reminder, where it is true for all groups.
    is_known: bool,
    colour: &'static str,
    /// What the group counts: `object`, `agent` for expected agents, `component` for outages, or `warning`.
    noun: &'static str,
    count: usize,
    /// The sum of the rates, the kinds, the beginning, and who took the incidents. Empty for a single object.
    totals: Vec<String>,
    /// The strongest first.
    objects: Vec<ObjectData>,
    /// The number of objects that are not in `objects`.
    more: usize,
    /// The names of the first objects.
    names: String,
}

#[derive(Debug, Clone, Serialize)]
struct ObjectData {
    object_id: String,
    /// The id as people write it: `münchen.example` instead of `xn--mnchen-3ya.example`.
    name: String,
    /// Identifies the object of this application in 36 characters, however long its id is. For a pager, it identifies
    /// the alert.
    key: String,
    /// For a webhook: the label `severity`, and the labels of the routes.
    labels: BTreeMap<String, String>,
    verdict: String,
    /// The verdict, or why it is not known whether the problem goes on: `AGENTS SILENT`, `AGENTS DISAGREE`, `ALARM EXPIRED`,
    /// `ALERTS ENDED` or `DISMISSED`.
    title: String,
    colour: &'static str,
    /// Is the incident over?
    is_over: bool,
    /// Does the alarm stay until an operator releases it?
    is_held: bool,
    /// For a pager: must the alert only be acknowledged?
    is_acknowledgement: bool,
    /// The verdict that the recipient was told last.
    known: Option<String>,
    since: String,
    started: String,
    /// How long the incident lasted; empty if that is not known.
    lasted: String,
    /// How long the incident has lasted when the notice is written.
    age: String,
    /// A part of a sentence: `since TIME`, `since TIME; UNDER ATTACK before, began at TIME`, `after 14 min, at TIME` or
    /// `at TIME`.
    when: String,
    /// The verdict before the object became undetermined, if that was an alarm.
    before: Option<String>,
    /// Since when the alarm pauses.
    paused: Option<String>,
    /// Who has taken the incident, as in `ann after 2 min`.
    taken: Option<String>,
    /// Earlier incidents whose end the recipient was not told of.
    earlier: Option<String>,
    evidence: Option<String>,
    /// Does `evidence` have a number?
    is_measured: bool,
    findings: Vec<FindingData>,
    /// The number of findings that are not in `findings`.
    more_findings: i64,
    /// The worst new finding, if the message is sent because of a new kind.
    new_finding: Option<FindingData>,
    /// `false` if the evidence may be outdated; see [`FRESH_MS`]. The subject then does not show it.
    #[serde(skip)]
    is_fresh: bool,
    /// How many agents report, and how many of them agree with the verdict; `None` for a deleted object or an agent.
    agents: Option<String>,
    /// When the votes were counted; `None` if they are from the time of the message.
    counted: Option<String>,
    reason: String,
    /// The part of `reason` that the scenario has given, such as the number of votes and the attackers.
    why: Option<String>,
    /// A [`FieldsData`].
    fields: minijinja::Value,
    /// The names of the `fields` that are links.
    links: Vec<String>,
    /// Only for an expected agent, an outage or a warning: sentences about it. The first says what is wrong, or why that has ended.
    about_agent: Vec<String>,
    #[serde(rename = "override")]
    override_: Option<OperatorAction>,
    acknowledgement: Option<OperatorAction>,
    runbook: Option<String>,
    contact: Option<String>,
    url: Option<String>,
    header: String,
    votes: Vec<VoteData>,
    more_votes: usize,
}

/// An override or an acknowledgement.
#[derive(Debug, Clone, Serialize)]
struct OperatorAction {
    verdict: Option<String>,
    operator: String,
    note: Option<String>,
    set_at: String,
    until: Option<String>,
}

#[derive(Debug, Clone, Serialize)]
struct VoteData {
    agent_id: String,
    verdict: String,
    weight: i64,
    age: String,
    line: String,
}

impl TemplateData {
    pub(super) fn of(config: &Config, notice: &Notice) -> Self {
        let clock = ZonedClock(config.zone(notice.time_zone.as_deref()));
        let describe = |item: &NoticeItem| ObjectData::of(config, &clock, item, notice.at_ms);
        let groups = groups(notice, &clock, describe);
        let objects = groups.iter().flat_map(|group| &group.objects).collect_vec();
        let related = notice.related.iter().map(|other| RelatedData {
            application_id: other.application_id.clone(),
            name: name(&other.object_id),
            verdict: words(&other.verdict),
            url: other.url.clone(),
        });
        Self {
            application_id: config.application_id.clone(),
            subject: subject(notice, &groups),
            is_reminder: notice.is_reminder,
            is_late: notice.is_late,
            is_shortened: false,
            has_held: objects.iter().any(|object| object.is_held),
            guides: guides(&objects),
            left_out: notice.left_out,
            single: objects.into_iter().exactly_one().ok().cloned(),
            groups,
            others_open: notice.others_open,
            related: related.collect(),
            api_url: config.page_url(),
            receiver: notice.receiver.clone(),
        }
    }

    /// Is the notice only about real objects, and not about agents, outages or warnings?
    pub(super) fn has_only_objects(&self) -> bool {
        self.groups.iter().all(|group| group.noun == "object")
    }

    /// For a sample: gives each object these fields.
    pub(super) fn set_fields(&mut self, fields: &Arc<SampleFields>) {
        let fields = minijinja::Value::from_dyn_object(Arc::clone(fields));
        self.change_objects(|object| object.fields = fields.clone());
    }

    /// For a sample: gives each object this sentence, as if it stood for an outage.
    pub(super) fn with_sentence(mut self, sentence: &str) -> Self {
        self.change_objects(|object| object.about_agent = vec![sentence.to_owned()]);
        self
    }

    /// For a mail that replaces a refused one. Its links name no object, and the watchdog's sentences pass through `defuse`.
    pub(super) fn after_refusal(mut self, defuse: impl Fn(&str) -> String) -> Self {
        let overview = self.api_url.clone();
        self.is_shortened = true;
        self.change_objects(|object| {
            object.url.clone_from(&overview);
            object.reason = defuse(&object.reason);
            object.about_agent = object.about_agent.iter().map(|text| defuse(text)).collect();
        });
        self
    }

    fn change_objects(&mut self, change: impl Fn(&mut ObjectData)) {
        let grouped = self.groups.iter_mut().flat_map(|group| &mut group.objects);
        grouped.chain(&mut self.single).for_each(change);
    }
}

/// Groups all objects of `notice` by what it says about them.
fn groups(
    notice: &Notice,
    clock: &ZonedClock,
    describe: impl Fn(&NoticeItem) -> ObjectData,
) -> Vec<Group> {
    let mut found: Vec<(Group, Vec<&NoticeItem>, Vec<String>)> = Vec::new();
    for (at, cover) in notice.covers.iter().enumerate() {
        let (verdict, item) = (words(&cover.verdict), notice.items.get(at));
        let target = match item {
            Some(item) => item.subject.target(&cover.object_id),
            None => RouteTarget::parse(&cover.object_id),
        };
        let title = item.map(|item| one_line(&item.title()));
        // A notice with changes can also carry reminders. Those get a group of their own.
        let is_told = |i: &NoticeItem| {
            i.known.as_ref() == Some(&cover.verdict) && i.earlier.is_none() && !i.summary.is_news()
        };
        let has_news = !notice.is_reminder && notice.covers.len() > 1;
        let is_known = has_news && cover.is_open && item.is_some_and(is_told);
        let fits = |(group, ..): &(Group, _, _)| {
            (&group.verdict, group.is_known) == (&verdict, is_known)
                && title.as_ref().is_none_or(|title| *title == group.title)
        };
        let at = found.iter().position(fits).unwrap_or_else(|| {
            let level = if cover.is_open {
                Level::named(&cover.verdict)
            } else {
                Level::Normal
            };
            let group = Group {
                title: title.unwrap_or(verdict.clone()),
                verdict,
                is_known,
                noun: match target {
                    RouteTarget::Object(..) => "object",
                    RouteTarget::Agent(_) => "agent",
                    RouteTarget::Outage(_) => "component",
                    RouteTarget::Warning(_) => "warning",
                },
                colour: colour(
                    &cover.verdict,
                    level,
                    item.and_then(|item| item.state.severity),
                ),
                ..Group::default()
            };
            found.push((group, Vec::new(), Vec::new()));
            found.len() - 1
        });
        match item {
            Some(item) => found[at].1.push(item),
            None => found[at].2.push(name(&cover.object_id)),
        }
    }
    let groups = found.into_iter().map(|(mut group, mut items, others)| {
        let strength = |item: &NoticeItem| (rate(&item.present), rate(&item.evidence));
        items.sort_by(|a, b| {
            strength(b)
                .partial_cmp(&strength(a))
                .unwrap_or(Ordering::Equal)
        });
        group.objects = items.iter().map(|item| describe(item)).collect();
        (group.count, group.more) = (items.len() + others.len(), others.len());
        let names = group.objects.iter().map(|object| &object.name);
        group.names = some_of(names.chain(&others));
        if items.len() > 1 && items[0].is_object() {
            group.totals = totals(&items, group.more > 0, clock);
        }
        group
    });
    groups.collect()
}

/// The totals of a group. `has_more` is true if the group has further objects than `items`.
fn totals(items: &[&NoticeItem], has_more: bool, clock: &ZonedClock) -> Vec<String> {
    let is_now = items.iter().any(|item| item.present.is_some());
    let measured = (items.iter()).flat_map(|i| if is_now { &i.present } else { &i.evidence });
    let rates = measured.clone().filter_map(Evidence::measured);
    // Only rates can be added up, and latencies cannot.
    let rates = rates.filter(|_| items[0].state.unit.is_none());
    let sum = rates.reduce(|sum, rate| sum + rate).map(|sum| {
        let more = if has_more { "more than " } else { "" };
        let when = if is_now { "now" } else { "at their peaks" };
        format!("{more}{}/s in all, {when}", thousands(sum))
    });
    let kinds = measured.filter_map(|evidence| evidence.kind.as_deref());
    let kinds = some_of(kinds.unique().map(one_line));
    let began_ms = items.iter().map(|item| item.started_ms).min();
    let began = began_ms.map(|ms| format!("the first began {}", clock.show(ms)));
    let taken = items.iter().filter_map(|item| item.taken.as_ref());
    let by = taken.map(|t| operator(t.operator.as_deref())).collect_vec();
    let taken = match by.len() {
        0 => "none acknowledged".to_owned(),
        count => format!("{count} acknowledged by {}", some_of(by.iter().unique())),
    };
    let totals = [sum, Some(kinds), began, Some(taken)].into_iter().flatten();
    totals.filter(|total| !total.is_empty()).collect()
}

fn rate(evidence: &Option<Evidence>) -> Option<f64> {
    evidence.as_ref()?.measured()
}

/// The runbooks and contacts of the routes, each with its objects. Objects whose incident is over are left out.
fn guides(objects: &[&ObjectData]) -> Vec<Guide> {
    let open = || objects.iter().filter(|object| !object.is_over);
    let texts = |object: &&ObjectData| (object.runbook.clone(), object.contact.clone());
    let is_for_all = open().map(texts).all_equal();
    let guides = open().map(texts).unique().filter(|t| *t != (None, None));
    let guides = guides.map(|guide| {
        let own = open().filter(|object| texts(object) == guide);
        Guide {
            objects: (!is_for_all).then(|| some_of(own.map(|object| &object.name))),
            runbook: guide.0,
            contact: guide.1,
        }
    });
    guides.collect()
}

/// The first names of a list.
fn some_of(mut names: impl Iterator<Item: std::fmt::Display>) -> String {
    let first = names.by_ref().take(MAX_NAMED).join(", ");
    first + names.next().map_or("", |_| ", …")
}

/// The subject. It begins with verdict and object, because phones show only its beginning.
fn subject(notice: &Notice, groups: &[Group]) -> String {
    let mut parts = groups.iter().map(|group| {
        let (title, count, names) = (&group.title, group.count, &group.names);
        let still = if group.is_known { "STILL " } else { "" };
        let more = if notice.left_out > 0 { "+" } else { "" };
        let detail = match group.objects.first() {
            _ if count > 1 => {
                return format!("{still}{title} {count}{more} {}s: {names}", group.noun);
            }
            Some(o) if o.is_over => (!o.lasted.is_empty()).then(|| format!(" after {}", o.lasted)),
            Some(o) if o.before.is_some() => {
                o.before.as_ref().map(|a| format!(", may still be {a}"))
            }
            Some(o) if o.is_fresh => o.evidence.as_ref().map(|evidence| format!(", {evidence}")),
            _ => None,
        };
        let new = group.objects.first().and_then(|o| o.new_finding.as_ref());
        let detail = match (detail.unwrap_or_default(), new.map(|new| &new.text)) {
            (detail, None) => detail,
            (worst, Some(new)) if worst.ends_with(new) => format!(", new: {new}"),
            (worst, Some(new)) => format!("{worst}; new: {new}"),
        };
        format!("{still}{title} {names}{detail}")
    });
    let still = if notice.is_reminder { "STILL " } else { "" };
    one_line(&format!("{still}{}", parts.join("; ")))
}

impl ObjectData {
    fn of(config: &Config, clock: &ZonedClock, item: &NoticeItem, now_ms: i64) -> Self {
        let state = &item.state;
        let has_votes = !item.summary.is_about_findings;
        let (header, mut votes) = votes(state, item.counted_ms.unwrap_or(state.since_ms));
        // The end of an alert is stored as a normal vote, but its monitor has not said so.
        let shows_votes = has_votes && !item.has_only_ended_alerts();
        votes.retain(|_| shows_votes);
        let why = state.why.as_deref().map(|why| cut_line(why, MAX_WHY_CHARS));
        let unit = one_line(state.unit.as_deref().unwrap_or(PER_SECOND));
        let amount = |rate| match (has_votes, with_unit(thousands(rate), &unit)) {
            (true, amount) => amount,
            // The name of a finding can be a sentence, or end with a number.
            (false, amount) => format!("({amount})"),
        };
        let evidence = |measured| evidence(measured, amount);
        let measured = item.evidence.as_ref().and_then(evidence);
        let is_over = item.level() == Level::Normal;
        let present = item
            .present
            .as_ref()
            .filter(|_| has_votes)
            .and_then(evidence);
        let is_fresh = is_over || !has_votes || now_ms.saturating_sub(state.since_ms) < FRESH_MS;
        let age = lasted(now_ms.saturating_sub(item.started_ms));
        let since = clock.show(item.changed_ms);
        let started = clock.show(item.started_ms);
        let before = item.lost_alarm.as_deref().map(words);
        let taken = item.taken.as_ref().map(|taken| {
            let after = lasted(taken.at_ms.saturating_sub(item.started_ms));
            format!("{} after {after}", operator(taken.operator.as_deref()))
        });
        let lasted = match item.changed_ms.saturating_sub(item.started_ms) {
            // Only the end is known, or there was no alarm.
            ..=0 => String::new(),
            ms => lasted(ms),
        };
        let earlier = item.earlier.as_ref().map(|earlier| {
            let s = if earlier.count == 1 { "" } else { "s" };
            let [from, until] = [earlier.from_ms, earlier.until_ms].map(|ms| clock.show(ms));
            let (count, measured) = (earlier.count, earlier.evidence.as_ref().and_then(evidence));
            let measured = measured.map_or(String::new(), |measured| format!(", {measured}"));
            format!("{count} incident{s}, from {from} to {until}{measured}")
        });
        let about_agent = sentences(item, clock);
        let findings = FindingData::all(item, clock, amount);
        Self {
            object_id: one_line(&without_secrets(&state.object_id)),
            name: fields::with_monitor(name(&state.object_id), state),
            key: key(config, item),
            labels: item.alert.iter().flat_map(|a| a.labels.clone()).collect(),
            verdict: words(&state.verdict),
            title: one_line(&item.title()),
            paused: item.paused_ms.map(|ms| clock.show(ms)),
            taken,
            colour: colour(&state.verdict, item.level(), state.severity),
            is_over,
            is_held: state.is_held() && !is_over,
            is_acknowledgement: item.is_acknowledgement,
            known: item.known.as_deref().map(words),
            when: match (is_over, &before) {
                (true, _) if lasted.is_empty() => format!("at {since}"),
                (true, _) => format!("after {lasted}, at {since}"),
                (false, Some(before)) => {
                    format!("since {since}; {before} before, began at {started}")
                }
                (false, None) => format!("since {since}"),
            },
            since,
            before,
            started,
            lasted,
            earlier,
            age,
            is_fresh: is_fresh || present.is_some(),
            evidence: match (present, rate(&item.evidence).map(amount)) {
                (Some(now), Some(peak)) => Some(format!("{now} now, peak {peak}")),
                _ if is_fresh => measured,
                _ => measured.map(|text| format!("{text} up to {}", clock.show(state.since_ms))),
            },
            is_measured: has_votes && rate(&item.evidence).or(rate(&item.present)).is_some(),
            more_findings: item.summary.left_out,
            new_finding: findings.iter().find(|finding| finding.is_new).cloned(),
            findings,
            agents: agents(state, item.votes()).filter(|_| item.is_object() && shows_votes),
            counted: (item.counted_ms.is_none()).then(|| clock.show(state.since_ms)),
            reason: match &why {
                _ if !item.is_object() => about_agent.join(" "),
                Some(why) if state.is_released() => why.clone(),
                Some(why) if (state.is_held() || !has_votes) && state.basis == Basis::Votes => {
                    why.clone()
                }
                Some(why) => format!("{}: {why}", reason(item)),
                None => reason(item).to_owned(),
            },
            why: why.filter(|_| item.is_object()),
            fields: FieldsData::of(state.fields.as_ref()),
            links: fields::links(state),
            about_agent,
            override_: state.override_.as_ref().map(|o| OperatorAction {
                verdict: Some(words(&o.verdict)),
                ..clock.order(&o.operator, &o.note, (o.set_at_ms, o.expires_at_ms))
            }),
            acknowledgement: (state.acknowledgement.as_ref())
                .map(|a| clock.order(&a.operator, &a.note, (a.set_at_ms, a.expires_at_ms))),
            runbook: item.runbook.clone(),
            contact: item.contact.clone(),
            url: link(config, item),
            header,
            more_votes: if shows_votes {
                item.agents.1.saturating_sub(votes.len())
            } else {
                0
            },
            votes,
        }
    }
}

/// The page about `item`; `None` without `--api-url`.
pub(super) fn link(config: &Config, item: &NoticeItem) -> Option<String> {
    let base = config.page_url()?;
    let agents = format!("{}/#/agents", base.trim_end_matches('/'));
    Some(match &item.subject {
        Subject::Warning(warning) if warning.cause.condition().about == About::Agent => agents,
        Subject::Agent(_) => agents,
        Subject::Outage(_) | Subject::Warning(_) => base,
        Subject::Object => page_of(&base, &without_secrets(&item.state.object_id)),
    })
}

/// See [`ObjectData::key`]. Open alerts are resolved by their key, so this must not change between releases.
fn key(config: &Config, item: &NoticeItem) -> String {
    let object = format!("{}/{}", config.application_id, item.state.object_id);
    let mut key = Uuid::new_v5(&Uuid::NAMESPACE_URL, object.as_bytes());
    if let Some(alert) = item.alert.as_ref().filter(|alert| alert.since_ms.is_some()) {
        let parts = serde_json::json!([alert.since_ms, alert.verdict, alert.labels]);
        key = Uuid::new_v5(&key, parts.to_string().as_bytes());
    }
    if item.subject.outage().is_some() {
        key = Uuid::new_v5(&key, b"outage");
    }
    if let Some(warning) = item.subject.warning() {
        key = Uuid::new_v5(&key, warning.id().as_bytes());
    }
    key.to_string()
}

/// Colours with enough contrast on white and on black, for mail programs that change only the background.
fn colour(verdict: &str, level: Level, severity: Option<Severity>) -> &'static str {
    match (level, severity) {
        (Level::Normal, _) if verdict != STATE_LOST => "#1a8f42",
        (Level::Normal | Level::Unknown, _) | (_, Some(Severity::Warning)) => "#a86700",
        (Level::Alarm, _) => "#e02f3a",
    }
}

/// What the votes say; see [`NoticeItem::votes`].
fn agents(state: &ObjectState, votes: (Option<usize>, usize)) -> Option<String> {
    match (state.basis, votes) {
        _ if state.verdict == DELETED || state.verdict == STATE_LOST => None,
        (_, (_, 0)) => Some("none reporting".to_owned()),
        (Basis::Votes | Basis::Override, (Some(agree), all)) => {
            Some(format!("{agree} of {all} say so"))
        }
        (_, (_, all)) => Some(format!("{all} reporting")),
    }
}

fn reason(item: &NoticeItem) -> &'static str {
    match item.state.basis {
        _ if item.state.verdict == DELETED && has_secrets(&item.state.object_id) => {
            "it has moved to a new id, which hides the secrets of its URL"
        }
        _ if item.state.verdict == DELETED => "an operator has deleted it",
        _ if item.state.verdict == STATE_LOST => {
            "the state service has lost this alarm, so check whether the problem continues"
        }
        _ if item.has_expired => {
            "the agents have stopped repeating their alerts, and none has reported a recovery"
        }
        _ if item.paused_ms.is_some() => "the alarm has paused, and may come back",
        _ if item.is_dismissed() => "an operator has dismissed the alarm",
        _ if item.has_only_ended_alerts() => {
            "no alert is left. A monitor ends its alert after a recovery, and also when it goes blind"
        }
        Basis::Override => "an operator has set it",
        Basis::Tie | Basis::NoQuorum if item.level() == Level::Normal => {
            "the alarm has not come back"
        }
        Basis::Tie => "the agents disagree",
        Basis::NoQuorum => "too few agents report",
        Basis::Votes if item.summary.is_about_findings && item.level() == Level::Normal => {
            "its findings have expired or ended"
        }
        Basis::Votes => "the agents decide",
    }
}

/// Sentences about the expected agent, the outage or the warning that `item` stands for; none for an object.
pub(super) fn sentences(item: &NoticeItem, clock: &ZonedClock) -> Vec<String> {
    match &item.subject {
        Subject::Object => Vec::new(),
        Subject::Outage(outage) => watchdog::outage_sentences(outage, clock),
        Subject::Warning(warning) => watchdog::warning_sentences(warning, clock),
        Subject::Agent(agent) => agent::sentences(agent, item, clock),
    }
}

/// Shows the evidence as in `http-flood 48,000/s`.
fn evidence(evidence: &Evidence, amount: impl Fn(f64) -> String) -> Option<String> {
    let kind = evidence
        .kind
        .as_deref()
        .map(|kind| one_line(&without_secrets(kind)));
    let rate = evidence.measured().map(amount);
    let parts = [kind, rate].into_iter().flatten().join(" ");
    (!parts.is_empty()).then_some(parts)
}

/// An id as people write it. Only a valid host name in Punycode changes, and an agent loses its prefix.
fn name(object_id: &str) -> String {
    if let RouteTarget::Agent(agent_id) = RouteTarget::parse(object_id) {
        return one_line(agent_id);
    }
    match idna::domain_to_unicode(object_id) {
        (name, Ok(())) if object_id.contains("xn--") && !object_id.contains('/') => one_line(&name),
        _ => one_line(&without_secrets(object_id)),
    }
}

fn operator(name: Option<&str>) -> String {
    name.map_or("somebody".into(), one_line)
}

/// A verdict for people: `UNDER ATTACK`.
fn words(verdict: &str) -> String {
    one_line(verdict).replace('_', " ")
}

/// A measurement as people write it: `48,000` or `0.85`.
fn thousands(number: f64) -> String {
    let number = readable(number);
    if !(1e3..1e16).contains(&number.abs()) {
        return label(number);
    }
    let digits = number.abs().to_string();
    let groups = digits.as_bytes().rchunks(3).rev();
    let sign = if number < 0.0 { "-" } else { "" };
    format!("{sign}{}", groups.map(String::from_utf8_lossy).join(","))
}

/// A duration as people say it: `45 s`, `14 min`, `2 h 5 min`, `3 days`.
fn lasted(ms: i64) -> String {
    let seconds = ms.max(0) / 1_000;
    match seconds {
        ..60 => format!("{seconds} s"),
        60..3_600 => format!("{} min", seconds / 60),
        3_600..172_800 => match seconds / 60 % 60 {
            0 => format!("{} h", seconds / 3_600),
            minutes => format!("{} h {minutes} min", seconds / 3_600),
        },
        _ => format!("{} days", seconds / 86_400),
    }
}

/// Shows times in the zone of a recipient.
pub(super) struct ZonedClock(pub(super) TimeZone);

impl ZonedClock {
    /// An operator's order that holds from `ms.0` until `ms.1`. A line break in its note becomes a space.
    fn order(
        &self,
        name: &Option<String>,
        note: &Option<String>,
        ms: (i64, Option<i64>),
    ) -> OperatorAction {
        OperatorAction {
            verdict: None,
            operator: operator(name.as_deref()),
            note: (note.as_ref()).map(|note| one_line(&note.split_whitespace().join(" "))),
            set_at: self.show(ms.0),
            until: ms.1.map(|ms| self.show(ms)),
        }
    }

    pub(super) fn show(&self, ms: i64) -> String {
        let Ok(time) = Timestamp::from_millisecond(ms) else {
            return format!("{ms} ms since 1970");
        };
        let time = time.to_zoned_datetime(self.0.clone());
        time.strftime("%Y-%m-%d %H:%M:%S %Z").to_string()
    }
}

/// The header of the text table, and the votes with their lines. Their ages are those at `counted_ms`.
fn votes(state: &ObjectState, counted_ms: i64) -> (String, Vec<VoteData>) {
    let shown = state.votes.iter().map(|vote| VoteData {
        agent_id: one_line(&vote.agent_id),
        verdict: words(&vote.verdict),
        weight: vote.weight,
        age: lasted(counted_ms.saturating_sub(vote.observed_at_ms)),
        line: String::new(),
    });
    let mut votes: Vec<VoteData> = shown.collect();
    let width = |title: &str, of: fn(&VoteData) -> &str| {
        let widths = votes.iter().map(|vote| of(vote).chars().count());
        widths.max().unwrap_or(0).max(title.len())
    };
    let agent = width("AGENT", |vote| &vote.agent_id);
    let verdict = width("SAYS", |vote| &vote.verdict);
    let row = |a: &str, v: &str, weight: &str, age: &str| {
        format!("{a:agent$}  {v:verdict$}  {weight:>6}  {age:>8}")
    };
    let header = row("AGENT", "SAYS", "WEIGHT", "BEFORE");
    for vote in &mut votes {
        let weight = vote.weight.to_string();
        vote.line = row(&vote.agent_id, &vote.verdict, &weight, &vote.age);
    }
    (header, votes)
}

/// A text from outside as one short line. Characters that break a line or change its direction are replaced. So is the
/// beginning of an encoded word (RFC 2047), which mail programs and ntfy would decode to any characters.
pub(super) fn one_line(text: &str) -> String {
    cut_line(text, MAX_TEXT_CHARS)
}

fn cut_line(text: &str, max_chars: usize) -> String {
    let harmful = |c: char| {
        c.is_control()
            || matches!(c, '\u{2028}' | '\u{2029}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    let line: String = text.chars().take(max_chars).collect();
    let dots = if line.len() < text.len() { "…" } else { "" };
    line.replace(harmful, "\u{fffd}").replace("=?", "= ?") + dots
}

#[cfg(test)]
mod tests;
