//! Reads and checks the file of a scenario.

use std::{collections::BTreeMap, ops::Range, path::Path, time::Duration};

use engine::{
    scenario::majority::KOfN,
    schema::{Fields, Severity, UNDETERMINED},
};
use serde::Deserialize;
use toml::Spanned;

use crate::{
    addresses::{self, AddressRules},
    findings::FindingRules,
    shape::{Level, Objects, Role, Shape},
    thresholds::{Aggregate, Step, Thresholds},
};

mod describe;
mod findings;

/// The scenarios that need no file, by name.
const SHIPPED: [(&str, &str); 4] = [
    ("site-down", include_str!("../../site-down.toml")),
    ("site-flood", include_str!("../../site-flood.toml")),
    ("site-slow", include_str!("../../site-slow.toml")),
    ("address-ban", include_str!("../../address-ban.toml")),
];
/// The fields that all reports have. `verdict` is left out if agents report numbers.
const STANDARD_FIELDS: [(&str, Role); 5] = [
    ("object_id", Role::Object),
    ("agent_id", Role::Agent),
    ("verdict", Role::Verdict),
    ("observed_at_ms", Role::Time),
    ("sequence", Role::Sequence),
];
const MOST_VERDICTS: usize = 32;
/// The question must fit into the headline of the page.
const MAX_QUESTION_CHARS: usize = 100;

/// The content of a file, with the place of each value.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    name: Spanned<String>,
    question: Option<Spanned<String>>,
    #[serde(default)]
    objects: Objects,
    never: Option<Spanned<Vec<Spanned<String>>>>,
    ipv6_prefix: Option<Spanned<u8>>,
    widest_ipv4: Option<Spanned<u8>>,
    widest_ipv6: Option<Spanned<u8>>,
    rule: Option<Spanned<Rule>>,
    freshness: Option<Spanned<String>>,
    quorum: Option<Spanned<u32>>,
    finding: Option<Spanned<String>>,
    without_votes: Option<Spanned<WithoutVotes>>,
    forget_after: Option<Spanned<String>>,
    verdicts: Spanned<Vec<WrittenVerdict>>,
    measurement: Option<Spanned<String>>,
    unit: Option<Spanned<String>>,
    kind: Option<Spanned<String>>,
    step: Option<Spanned<f64>>,
    margin: Option<Spanned<f64>>,
    cap: Option<Spanned<f64>>,
    #[serde(default)]
    fields: BTreeMap<Spanned<String>, Type>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenVerdict {
    name: Spanned<String>,
    severity: WrittenSeverity,
    votes: Option<Spanned<u32>>,
    from: Option<Spanned<f64>>,
    hold: Option<Spanned<bool>>,
    when: Option<Spanned<Vec<Spanned<findings::WrittenCondition>>>>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
enum WrittenSeverity {
    Normal,
    Routine,
    Warning,
    Critical,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Rule {
    Majority,
    Median,
    Mean,
    Sum,
}

/// The verdict of an object without fresh votes.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum WithoutVotes {
    Undetermined,
    Normal,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Type {
    Number,
    Text,
    /// A text that keeps the logins and queries of its URLs.
    Verbatim,
    /// The same, and shown as a link.
    Link,
    Boolean,
}

/// The mistakes in a file, each with the position of its first byte.
#[derive(Default)]
struct Mistakes(Vec<(usize, String)>);

impl Mistakes {
    fn unless(&mut self, is_right: bool, at: Range<usize>, what: impl Into<String>) {
        if !is_right {
            self.0.push((at.start, what.into()));
        }
    }
}

/// A scenario's file that has no mistakes.
#[derive(Debug, Clone)]
pub struct File {
    pub(crate) text: String,
    pub(crate) question: Option<String>,
    pub(crate) shape: Shape,
    pub(crate) votes: KOfN,
    /// Does the file set the freshness, even to its default?
    pub(crate) has_freshness: bool,
    pub(crate) thresholds: Option<Thresholds>,
    /// `None` unless the file counts findings.
    pub(crate) findings: Option<FindingRules>,
    /// `None` unless the objects are addresses.
    pub(crate) addresses: Option<AddressRules>,
    pub(crate) is_normal_without_votes: bool,
    pub(crate) forget_after: Option<Duration>,
    /// The alarms that stay until an operator releases them.
    pub(crate) held: Vec<Level>,
    /// The fields that a state has, in the order of the file.
    pub(crate) state_fields: Vec<&'static str>,
    pub(crate) verbatim_fields: Vec<&'static str>,
    pub(crate) link_fields: Vec<&'static str>,
    pub(crate) warnings: Vec<String>,
}

impl File {
    /// Reads the file `name`, or the shipped scenario with this name. A `name` with a line break is the content
    /// itself, which is how `backtest` and `verify` pass an archived file.
    ///
    /// # Errors
    /// One sentence for each mistake, with the file and the line.
    pub fn open(name: &str) -> Result<Self, Vec<String>> {
        if name.contains('\n') {
            return Self::parse(name);
        }
        let text = match SHIPPED.iter().find(|(shipped, _)| *shipped == name) {
            Some((_, text)) => (*text).to_owned(),
            None => common::process::text::read(Path::new(name))
                .map_err(|error| vec![format!("{name}: {error}")])?,
        };
        let named = |mistake| format!("{name}: {mistake}");
        Self::parse(&text).map_err(|mistakes| mistakes.into_iter().map(named).collect())
    }

    /// Reads the text of a file.
    ///
    /// # Errors
    /// One sentence for each mistake, with its line.
    pub fn parse(text: &str) -> Result<Self, Vec<String>> {
        let mut mistakes = Mistakes::default();
        match toml::from_str::<Written>(text) {
            Ok(written) => {
                written.check_names(&mut mistakes);
                written.check_fields(&mut mistakes);
                let question = written.question(&mut mistakes);
                let votes = written.votes(&mut mistakes);
                let has_freshness = written.freshness.is_some();
                let thresholds = written.thresholds(&mut mistakes);
                let findings = written.findings(&mut mistakes);
                let addresses = written.addresses(&mut mistakes);
                let is_normal_without_votes = written.is_normal_without_votes(&mut mistakes);
                let forget_after = written.forget_after(&mut mistakes);
                let held = written.held(&mut mistakes);
                if mistakes.0.is_empty() {
                    let state_fields = written.state_fields(findings.as_ref());
                    let [verbatim_fields, link_fields] =
                        [Type::Verbatim, Type::Link].map(|kind| written.fields_of(kind));
                    let warnings = written.warnings(findings.as_ref());
                    let shape = written.shape(thresholds.as_ref(), addresses.as_ref());
                    return Ok(Self {
                        text: text.to_owned(),
                        question,
                        shape,
                        votes,
                        has_freshness,
                        thresholds,
                        findings,
                        addresses,
                        is_normal_without_votes,
                        forget_after,
                        held,
                        state_fields,
                        verbatim_fields,
                        link_fields,
                        warnings,
                    });
                }
            }
            Err(error) => mistakes.unless(false, error.span().unwrap_or_default(), error.message()),
        }
        mistakes.0.sort();
        let with_line = |(at, what): (usize, String)| {
            let line = text.bytes().take(at).filter(|byte| *byte == b'\n').count() + 1;
            format!("line {line}: {what}")
        };
        Err(mistakes.0.into_iter().map(with_line).collect())
    }

    /// Makes the name, the verdicts and the fields of this file those of the process.
    ///
    /// # Errors
    /// The process has adopted a file with others.
    pub fn adopt(&self) -> Result<(), String> {
        let why = "the two files must have the same name, objects, verdicts, fields and step";
        self.shape
            .adopt()
            .then_some(())
            .ok_or_else(|| why.to_owned())
    }

    /// The Avro schema of a report.
    #[must_use]
    pub fn schema(&self) -> &str {
        &self.shape.schema
    }

    #[doc(hidden)]
    #[must_use]
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }
}

/// Does the name begin with a letter, and have only such letters, digits and `separator`?
fn is_name(name: &str, is_letter: fn(&char) -> bool, separator: char) -> bool {
    let is_allowed = |c: char| is_letter(&c) || c.is_ascii_digit() || c == separator;
    name.starts_with(|c| is_letter(&c)) && name.chars().all(is_allowed) && name.len() <= 100
}

/// A process reads only a few files, so their names may stay in memory.
fn for_ever(name: &Spanned<String>) -> &'static str {
    name.get_ref().clone().leak()
}

impl Written {
    /// What is valid, but probably not meant. The defaults cannot mend it, because they would change the meaning of existing files.
    fn warnings(&self, findings: Option<&FindingRules>) -> Vec<String> {
        let routine = self
            .routine_verdict()
            .filter(|_| self.quorum.is_none() && self.without_votes.is_none());
        let warning = routine.map(|verdict| {
            format!(
                "warning: when {} ends, an object becomes {UNDETERMINED} instead of normal: set quorum = 0",
                verdict.name.get_ref()
            )
        });
        let left_out = self.plain_fields(findings).get(Fields::MAX).map(|first| {
            format!(
                "warning: a state has at most {} fields, so {} and those after it are left out: list the important ones first",
                Fields::MAX,
                first.get_ref()
            )
        });
        warning.into_iter().chain(left_out).collect()
    }

    /// The fields in the order of the file, without `measurement` and `kind`. A state has those two as its evidence.
    /// The fields that are counted are left out too, because each finding has another value.
    fn plain_fields(&self, findings: Option<&FindingRules>) -> Vec<&Spanned<String>> {
        let evidence = [self.measurement.as_ref(), self.kind.as_ref()];
        let mut names = Vec::from_iter(self.fields.keys());
        names.retain(|name| !evidence.contains(&Some(name)));
        names
            .retain(|name| findings.is_none_or(|rules| !rules.uses(self.place_of(name.get_ref()))));
        names.sort_by_key(|name| name.span().start);
        names
    }

    fn state_fields(&self, findings: Option<&FindingRules>) -> Vec<&'static str> {
        let names = self.plain_fields(findings).into_iter().take(Fields::MAX);
        names.map(for_ever).collect()
    }

    fn fields_of(&self, wanted: Type) -> Vec<&'static str> {
        let fields = self.fields.iter().filter(|(_, kind)| **kind == wanted);
        fields.map(|(name, _)| for_ever(name)).collect()
    }

    fn held(&self, mistakes: &mut Mistakes) -> Vec<Level> {
        let mut held = Vec::new();
        for (verdict, index) in self.verdicts.get_ref().iter().zip(0..=u8::MAX) {
            let Some(hold) = verdict.hold.as_ref().filter(|hold| *hold.get_ref()) else {
                continue;
            };
            let is_alarm = matches!(
                verdict.severity,
                WrittenSeverity::Warning | WrittenSeverity::Critical
            );
            let what = "hold: only a verdict with the severity warning or critical can be held";
            mistakes.unless(is_alarm, hold.span(), what);
            held.push(Level(index));
        }
        held
    }

    /// The first verdict that is routine, such as a ban.
    fn routine_verdict(&self) -> Option<&WrittenVerdict> {
        let mut verdicts = self.verdicts.get_ref().iter();
        verdicts.find(|verdict| verdict.severity == WrittenSeverity::Routine)
    }

    /// The rule and its place, if agents report numbers.
    fn numeric_rule(&self) -> Option<&Spanned<Rule>> {
        self.rule
            .as_ref()
            .filter(|rule| *rule.get_ref() != Rule::Majority)
    }

    fn check_names(&self, mistakes: &mut Mistakes) {
        let is_right = is_name(self.name.get_ref(), char::is_ascii_lowercase, '-');
        mistakes.unless(
            is_right,
            self.name.span(),
            "name: write small letters, digits and -, such as site-down",
        );
        let verdicts = self.verdicts.get_ref();
        let normal = verdicts
            .iter()
            .filter(|v| v.severity == WrittenSeverity::Normal)
            .count();
        let is_right = normal > 0 && normal < verdicts.len() && verdicts.len() <= MOST_VERDICTS;
        let what = format!("verdicts: list a normal one and an alarm, and at most {MOST_VERDICTS}");
        mistakes.unless(is_right, self.verdicts.span(), what);
        for (place, verdict) in verdicts.iter().enumerate() {
            let (name, at) = (verdict.name.get_ref(), verdict.name.span());
            let is_right = is_name(name, char::is_ascii_uppercase, '_');
            mistakes.unless(
                is_right,
                at.clone(),
                format!("{name}: write capital letters, digits and _"),
            );
            let is_free = !["NEW", "DELETED", UNDETERMINED].contains(&name.as_str());
            mistakes.unless(
                is_free,
                at.clone(),
                format!("{name} has a special meaning: choose another name"),
            );
            let is_first = verdicts[..place]
                .iter()
                .all(|other| other.name != verdict.name);
            mistakes.unless(is_first, at.clone(), format!("{name} is listed twice"));
            // The engine takes the first verdict with a normal severity for "all is well".
            let follows_normal = verdicts[..place]
                .iter()
                .any(|other| other.severity == WrittenSeverity::Normal);
            let is_right = verdict.severity != WrittenSeverity::Routine || follows_normal;
            mistakes.unless(
                is_right,
                at,
                format!("{name}: list a normal verdict before a routine one"),
            );
        }
    }

    fn question(&self, mistakes: &mut Mistakes) -> Option<String> {
        let question = self.question.as_ref()?;
        let text = question.get_ref().trim();
        mistakes.unless(
            (1..=MAX_QUESTION_CHARS).contains(&text.chars().count()),
            question.span(),
            format!("question: write 1 to {MAX_QUESTION_CHARS} characters"),
        );
        Some(text.to_owned())
    }

    fn check_fields(&self, mistakes: &mut Mistakes) {
        for field in self.fields.keys() {
            let name = field.get_ref();
            let is_right = is_name(name, char::is_ascii_alphabetic, '_');
            mistakes.unless(
                is_right,
                field.span(),
                format!("{name}: write letters, digits and _"),
            );
            let is_free = STANDARD_FIELDS.iter().all(|(standard, _)| standard != name);
            mistakes.unless(
                is_free,
                field.span(),
                format!("{name} is a standard field: leave it out"),
            );
        }
        for (named, wanted, word) in [
            (&self.measurement, Type::Number, "number"),
            (&self.kind, Type::Text, "text"),
        ] {
            if let Some(named) = named {
                let what = format!("add {} = \"{word}\" to [fields]", named.get_ref());
                mistakes.unless(self.fields.get(named) == Some(&wanted), named.span(), what);
            }
        }
        if let Some(unit) = &self.unit {
            let is_short =
                unit.get_ref().chars().count() <= 20 && !unit.get_ref().contains(char::is_control);
            mistakes.unless(
                is_short,
                unit.span(),
                "unit: write at most 20 characters, such as ms",
            );
            mistakes.unless(
                self.measurement.is_some(),
                unit.span(),
                "unit: name the field that has it, with measurement = \"…\"",
            );
        }
    }

    fn votes(&self, mistakes: &mut Mistakes) -> KOfN {
        let mut votes = KOfN::default();
        let quorum = self.quorum.as_ref().map(|quorum| *quorum.get_ref());
        let of_findings = self.finding.as_ref().map(|_| 0);
        votes.rules.quorum = quorum.or(of_findings).unwrap_or(votes.quorum);
        if let Some(text) = &self.freshness {
            let freshness =
                common::process::time::parse_duration(text.get_ref()).unwrap_or_default();
            mistakes.unless(
                freshness.as_millis() > 0,
                text.span(),
                "freshness: write a time, such as 90s or 5m",
            );
            votes.rules.freshness = freshness;
        }
        for verdict in self.verdicts.get_ref() {
            let Some(needs) = &verdict.votes else {
                continue;
            };
            let is_alarm = verdict.severity != WrittenSeverity::Normal;
            mistakes.unless(
                is_alarm && *needs.get_ref() > 0,
                needs.span(),
                "votes: only an alarm can need votes, and at least 1",
            );
            mistakes.unless(
                self.numeric_rule().is_none(),
                needs.span(),
                "votes: with a median, a mean or a sum, write from instead",
            );
            votes
                .votes_for
                .push((verdict.name.get_ref().clone(), *needs.get_ref()));
        }
        votes
    }

    fn is_normal_without_votes(&self, mistakes: &mut Mistakes) -> bool {
        let Some(without_votes) = &self.without_votes else {
            return false;
        };
        mistakes.unless(
            self.quorum.as_ref().map(Spanned::get_ref) != Some(&0),
            without_votes.span(),
            "without_votes: with quorum = 0, an object without votes is always normal, also during an alarm: leave one of the two out",
        );
        *without_votes.get_ref() == WithoutVotes::Normal
    }

    fn forget_after(&self, mistakes: &mut Mistakes) -> Option<Duration> {
        let text = self.forget_after.as_ref()?;
        let time = humantime::parse_duration(text.get_ref()).unwrap_or_default();
        mistakes.unless(
            time.as_secs() >= 1,
            text.span(),
            "forget_after: write a time of at least 1s, such as 30d",
        );
        Some(time)
    }

    fn addresses(&self, mistakes: &mut Mistakes) -> Option<AddressRules> {
        if self.objects != Objects::Addresses {
            let prefixes = [&self.ipv6_prefix, &self.widest_ipv4, &self.widest_ipv6];
            let places = prefixes.into_iter().flatten().map(Spanned::span);
            for at in places.chain(self.never.as_ref().map(Spanned::span)) {
                mistakes.unless(false, at, "this key needs objects = \"addresses\"");
            }
            return None;
        }
        let mut prefix = |key: &str, given: &Option<Spanned<u8>>, default, (least, most)| {
            let Some(given) = given else { return default };
            let what = format!("{key}: write a prefix length from {least} to {most}");
            mistakes.unless((least..=most).contains(given.get_ref()), given.span(), what);
            *given.get_ref()
        };
        let widest_ipv4 = prefix("widest_ipv4", &self.widest_ipv4, 16, (1, 32));
        let widest_ipv6 = prefix("widest_ipv6", &self.widest_ipv6, 32, (1, 128));
        let ipv6_prefix = prefix("ipv6_prefix", &self.ipv6_prefix, 128, (widest_ipv6, 128));
        let mut never = Vec::new();
        for text in self.never.iter().flat_map(Spanned::get_ref) {
            let network = addresses::parse(text.get_ref());
            let what = format!(
                "never: {:?} is not an IP address or a network",
                text.get_ref()
            );
            mistakes.unless(network.is_some(), text.span(), what);
            never.extend(network);
        }
        let mut rules = AddressRules::new(ipv6_prefix, widest_ipv4, widest_ipv6, &never);
        if self.routine_verdict().is_some() {
            rules.protect_proxies();
        }
        Some(rules)
    }

    /// How the numbers of the agents become one.
    fn aggregate(&self, rule: &Spanned<Rule>, step: Step, mistakes: &mut Mistakes) -> Aggregate {
        match rule.get_ref() {
            Rule::Median => return Aggregate::Median,
            Rule::Mean | Rule::Majority => return Aggregate::Mean,
            Rule::Sum => {}
        }
        if let Some(kind) = &self.kind {
            mistakes.unless(
                false,
                kind.span(),
                "kind: a sum has no kind, so leave it out",
            );
        }
        let what = "rule: add the most that one agent counts for, such as cap = 500";
        mistakes.unless(self.cap.is_some(), rule.span(), what);
        let cap = self.cap.as_ref().map_or(f64::MAX, |cap| {
            let counted = step.counted(*cap.get_ref());
            let what = "cap: write a number above 0, and at least the step";
            mistakes.unless(counted > 0.0 && counted.is_finite(), cap.span(), what);
            *cap.get_ref()
        });
        Aggregate::Sum { cap }
    }

    fn thresholds(&self, mistakes: &mut Mistakes) -> Option<Thresholds> {
        let verdicts = self.verdicts.get_ref();
        let is_sum = self
            .numeric_rule()
            .is_some_and(|rule| *rule.get_ref() == Rule::Sum);
        if let Some(cap) = &self.cap {
            mistakes.unless(is_sum, cap.span(), "cap needs rule = \"sum\"");
        }
        let Some(rule) = self.numeric_rule() else {
            let numbers = verdicts.iter().map(|verdict| &verdict.from);
            for number in numbers.chain([&self.step, &self.margin]).flatten() {
                mistakes.unless(
                    false,
                    number.span(),
                    "from, step and margin need rule = \"median\", \"mean\" or \"sum\"",
                );
            }
            return None;
        };
        let what = "rule: name the field that decides, with measurement = \"…\"";
        mistakes.unless(self.measurement.is_some(), rule.span(), what);
        let number = |number: &Option<Spanned<f64>>, default| match number {
            Some(number) => (*number.get_ref(), number.span()),
            None => (default, rule.span()),
        };
        let cap = self.cap.as_ref().filter(|_| is_sum);
        let unwritten = Step::unwritten(cap.map(|cap| *cap.get_ref()));
        let (size, step_at) = number(&self.step, unwritten.size);
        let step = Step {
            size,
            rounds: self.step.is_some(),
        };
        let (margin, margin_at) = number(&self.margin, 0.0);
        mistakes.unless(
            (0.001..=1e12).contains(&size),
            step_at,
            "step: write a number from 0.001 on",
        );
        let mut from = Vec::new();
        for (place, verdict) in verdicts.iter().enumerate() {
            let (name, at) = (verdict.name.get_ref(), verdict.name.span());
            match (place, &verdict.from) {
                (0, None) if verdict.severity == WrittenSeverity::Normal => {}
                (0, _) => mistakes.unless(
                    false,
                    at,
                    format!("{name}: the first verdict must be normal, and have no from"),
                ),
                (_, None) => mistakes.unless(
                    false,
                    at,
                    format!("{name}: add its threshold, such as from = 200"),
                ),
                (_, Some(threshold)) => {
                    let (value, before) =
                        (*threshold.get_ref(), from.last().copied().unwrap_or(0.0));
                    mistakes.unless(
                        value > before && value.is_finite(),
                        threshold.span(),
                        format!("from: must be more than {before}"),
                    );
                    from.push(value);
                }
            }
        }
        let is_right =
            margin == 0.0 || (0.0..from.first().copied().unwrap_or(f64::MAX)).contains(&margin);
        mistakes.unless(
            is_right,
            margin_at,
            "margin: must be from 0 to less than the first threshold",
        );
        Some(Thresholds {
            aggregate: self.aggregate(rule, step, mistakes),
            step,
            margin,
            from,
        })
    }

    fn shape(self, thresholds: Option<&Thresholds>, addresses: Option<&AddressRules>) -> Shape {
        let role = |name, kind| match kind {
            Type::Number if self.measurement.as_ref() != Some(name) => Role::Number,
            Type::Number if thresholds.is_some() => Role::Value,
            Type::Number => Role::Measurement,
            Type::Text if self.kind.as_ref() == Some(name) => Role::Kind,
            Type::Text | Type::Verbatim | Type::Link => Role::Text,
            Type::Boolean => Role::Boolean,
        };
        let standard = STANDARD_FIELDS.into_iter();
        let standard = standard.filter(|(_, role)| *role != Role::Verdict || thresholds.is_none());
        let own = self
            .fields
            .iter()
            .map(|(name, kind)| (for_ever(name), role(name, *kind)));
        let (field_names, roles) = standard.chain(own).unzip();
        let verdicts = self.verdicts.get_ref();
        let severity = |verdict: &WrittenVerdict| match verdict.severity {
            WrittenSeverity::Normal | WrittenSeverity::Routine => Severity::Normal,
            WrittenSeverity::Warning => Severity::Warning,
            WrittenSeverity::Critical => Severity::Critical,
        };
        let first_alarm = verdicts.iter().find(|v| severity(v) != Severity::Normal);
        let alarm_from = first_alarm.and_then(|alarm| Some(*alarm.from.as_ref()?.get_ref()));
        let trouble_from = thresholds
            .zip(alarm_from)
            .map(|(thresholds, from)| thresholds.first_trouble(from));
        let mut shape = Shape {
            name: self.name.get_ref().clone(),
            objects: self.objects,
            ipv6_prefix: addresses.map_or(128, |rules| rules.ipv6_prefix),
            unit: self
                .unit
                .clone()
                .map(Spanned::into_inner)
                .unwrap_or_default(),
            step: thresholds.map(|thresholds| thresholds.step),
            trouble_from,
            levels: (0..).map(Level).take(verdicts.len()).collect(),
            verdict_names: verdicts
                .iter()
                .map(|verdict| for_ever(&verdict.name))
                .collect(),
            severities: verdicts.iter().map(severity).collect(),
            routines: verdicts
                .iter()
                .map(|v| v.severity == WrittenSeverity::Routine)
                .collect(),
            field_names,
            roles,
            schema: String::new(),
        };
        shape.schema = shape.make_schema();
        shape
    }
}

#[cfg(test)]
mod tests;
