//! One object, as `docs/reference/voting.md` describes it. All times are in seconds.

use super::*;

type Key = (&'static str, Option<&'static str>);

/// The last status of a check, and what its repeats have taught.
#[derive(Clone, Copy, Default)]
struct Pace {
    own: i64,
    arrival: i64,
    is_problem: bool,
    interval: i64,
    repeats: u32,
    lasted: i64,
    is_steady: bool,
    only_problems: bool,
}

impl Pace {
    /// The section "Steady checks". `new` is the next status, without any history.
    fn then(self, new: Self) -> Self {
        let mut gap = new.own - self.own;
        let mut pace = self;
        (pace.own, pace.arrival, pace.is_problem) = (new.own, new.arrival, new.is_problem);
        if self.is_steady {
            gap = gap.max(new.arrival - self.arrival);
            let has_paused = gap > (3 * self.interval).clamp(300, 3600);
            if !has_paused && (new.is_problem || !self.only_problems) {
                pace.interval = (self.interval - gap / 10).max(gap).max(20);
                return pace;
            }
        }
        if new.is_problem != self.is_problem || gap > 3600 {
            return new;
        }
        if 4 * (gap.max(20) - self.interval).abs() > self.interval {
            pace = new;
        }
        pace.interval = pace.interval.max(gap).max(20);
        (pace.repeats, pace.lasted) = (pace.repeats + 1, pace.lasted + gap);
        pace.is_steady = pace.repeats >= 3 && pace.lasted >= 60;
        pace.only_problems = new.is_problem;
        pace
    }
}

#[derive(Clone, Copy)]
struct Check {
    report: Report,
    own: i64,
    until: i64,
    is_void: bool,
}

#[derive(Default)]
struct Incident {
    agents: BTreeSet<&'static str>,
    has_problems: bool,
    over_at: Option<i64>,
}

#[derive(PartialEq)]
enum Cause {
    Mute,
    /// A named check has reported, or a problem has reached its `valid_until_ms`.
    Check,
    Other,
}

#[derive(Default)]
pub(crate) struct Model {
    pub(crate) rules: Rules,
    now: i64,
    checks: BTreeMap<Key, Check>,
    paces: BTreeMap<Key, Pace>,
    muted: BTreeSet<&'static str>,
    incident: Option<Incident>,
    /// The verdict before an override replaces it.
    decided: &'static str,
    /// While there is an override: the checks whose problems it hides.
    pub(crate) hidden: Option<BTreeSet<Key>>,
    dismissed_at: Option<i64>,
    dismissed_until: i64,
    pub(crate) reached: BTreeSet<&'static str>,
}

impl Model {
    pub(crate) fn verdict(&self) -> &'static str {
        self.hidden.as_ref().map_or(self.decided, |_| NORMAL)
    }

    fn counting(&self) -> impl Iterator<Item = (&Key, &Check)> {
        let valid = self.checks.iter().filter(|(_, c)| c.until > self.now);
        valid.filter(|(key, c)| !c.is_void && !self.muted.contains(key.0))
    }

    pub(crate) fn votes(&self) -> Votes {
        let mut votes = Votes::new();
        for (key, check) in self.counting() {
            *votes.entry(key.0).or_default() |= check.report.is_problem();
        }
        votes
    }

    fn problems(&self) -> BTreeSet<Key> {
        let open = self.counting().filter(|(_, c)| c.report.is_problem());
        open.map(|(key, _)| *key).collect()
    }

    /// The section "When a report counts".
    pub(crate) fn report(&mut self, report: Report) {
        let (now, key, is_problem) = (self.now, (report.agent, report.check), report.is_problem());
        let own = now + report.skew * i64::from(report.skew <= MAX_SKEW);
        let is_finding = self.rules.is_finding(report);
        if is_finding && Some(own) <= self.dismissed_at {
            return;
        }
        let last = self.paces.remove(&key).filter(|_| !is_finding);
        let mut pace = Pace::default();
        (pace.own, pace.arrival, pace.is_problem) = (own, now, is_problem);
        pace = last.map_or(pace, |last| last.then(pace));
        self.paces.extend((!is_finding).then_some((key, pace)));
        let (validity, paced) = (report.accepted_validity(), 3 * pace.interval);
        let (case, until) = match (validity, self.rules.freshness) {
            (Some(validity), _) if is_problem && (60..=900).contains(&(now - own)) => {
                ("slow clock", (own + validity).max(now + validity.min(300)))
            }
            (Some(validity), _) => ("validity", own + validity),
            (None, Some(limit)) if pace.is_steady => ("steady", (now + paced).min(own + limit)),
            (None, None) if pace.is_steady => ("steady", now.min(own + 900) + paced),
            (None, freshness) => ("freshness", own + freshness.unwrap_or(60)),
        };
        self.reached.insert(case);
        let check = Check {
            report,
            own,
            until,
            is_void: false,
        };
        self.checks.insert(key, check);
        if is_problem && until <= now {
            self.expire(check);
        }
        self.decide(report.check.map_or(Cause::Other, |_| Cause::Check));
    }

    pub(crate) fn wait(&mut self, seconds: i64) {
        let end = self.now + seconds;
        while let Some(at) = self.next_timer().filter(|&at| at <= end) {
            self.now = at;
            let mut cause = Cause::Other;
            for check in self.checks.clone().into_values() {
                if check.until == self.now && check.report.is_problem() {
                    cause = check.report.validity.map_or(cause, |_| Cause::Check);
                    self.expire(check);
                }
            }
            self.decide(cause);
        }
        self.now = end;
    }

    fn next_timer(&self) -> Option<i64> {
        let over_at = self.incident.as_ref().and_then(|i| i.over_at);
        let expiries = self.checks.values().map(|check| check.until);
        let timers = expiries.chain(over_at).chain([self.dismissed_until]);
        timers.filter(|&at| at > self.now).min()
    }

    fn expire(&mut self, problem: Check) {
        for (key, check) in self.checks.iter_mut().filter(|_| !problem.is_void) {
            let is_older = key.0 == problem.report.agent && check.own <= problem.own;
            if is_older && !check.report.is_problem() && check.until > self.now {
                check.until = self.now;
                self.reached.insert("older normal check expires");
            }
        }
    }

    pub(crate) fn mute(&mut self, agent: &'static str) {
        if self.muted.insert(agent) {
            for (key, check) in &mut self.checks {
                check.is_void |= key.0 == agent;
            }
        }
        self.decide(Cause::Mute);
    }

    pub(crate) fn unmute(&mut self, agent: &'static str) {
        if self.muted.remove(agent) {
            for (key, check) in &mut self.checks {
                check.is_void |= key.0 == agent && check.until <= self.now;
            }
        }
        self.decide(Cause::Other);
    }

    /// The section "Dismissal".
    pub(crate) fn dismiss(&mut self) {
        if self.incident.is_some() {
            for check in self.checks.values_mut() {
                check.is_void |= self.rules.is_finding(check.report);
            }
            self.dismissed_at = Some(self.now);
            self.dismissed_until = self.now + self.rules.freshness.unwrap_or(60);
        }
        self.hidden = Some(self.problems());
        self.decide(Cause::Other);
    }

    /// Steps 3 and 4. Returns the name of the step that applies, and its verdict.
    fn keep(&self, verdict: &str) -> Option<(&'static str, &'static str)> {
        let incident = self.incident.as_ref().filter(|i| i.over_at.is_none())?;
        let (mut without_ends, mut with_expired, mut recovered) = (self.votes(), self.votes(), 0);
        for &agent in &incident.agents {
            if without_ends.get(agent) == Some(&false) {
                recovered += 1;
                let checks = self.counting().filter(|(key, _)| key.0 == agent);
                let ends = checks.map(|(_, c)| (c.own, c.report.says == Says::AlertEnded));
                without_ends.insert(agent, ends.max().is_some_and(|(_, is_end)| is_end));
            }
            let checks = self.checks.values().filter(|c| c.report.agent == agent);
            let last = checks.max_by_key(|c| (c.until, c.report.is_problem()));
            let is_over =
                |c: &Check| c.until <= self.now && !c.is_void && !self.muted.contains(agent);
            if last.is_some_and(|c| c.report.is_problem() && is_over(c)) {
                with_expired.entry(agent).or_insert(true);
            }
        }
        let needed = self.rules.votes_for.unwrap_or(self.rules.quorum);
        if self.rules.decide(&without_ends) == ALARM && recovered < needed {
            return Some(("alert still open", self.decided));
        }
        let is_silent = self.rules.quorum > 0 && self.rules.decide(&with_expired) == ALARM;
        (is_silent && verdict == NORMAL).then_some(("agents silent", UNDETERMINED))
    }

    /// The section "Which verdict follows", and the phases in `incidents.md`.
    fn decide(&mut self, cause: Cause) {
        let (now, problems, mut verdict) =
            (self.now, self.problems(), self.rules.decide(&self.votes()));
        self.incident.take_if(|i| i.over_at == Some(now));
        if let Some(hidden) = &mut self.hidden {
            hidden.retain(|key| problems.contains(key));
            let (case, ends) = match self.incident {
                Some(_) if verdict != ALARM => ("dismissed alarm ends", true),
                Some(_) => ("new problem ends a dismissal", problems != *hidden),
                None => ("alarm ends an override", verdict == ALARM),
            };
            if ends {
                (self.hidden, self.incident) = (None, None);
                self.reached.insert(case);
            }
        }
        let is_reported = verdict != ALARM && !problems.is_empty();
        if is_reported && let Some((case, kept)) = self.keep(verdict) {
            verdict = kept;
            self.reached.insert(case);
        }
        if verdict == ALARM {
            self.incident.get_or_insert_default().over_at = None;
            if self.hidden.is_none() {
                self.dismissed_until = 0;
            }
        } else if verdict == UNDETERMINED && now < self.dismissed_until {
            verdict = NORMAL;
            self.reached.insert("normal after a dismissal");
        }
        if let Some(incident) = &mut self.incident {
            // By `incidents.md`: even with too few votes, the incident is calm when a mute or a named check ends its last problem.
            let has_ended = incident.has_problems && problems.is_empty() && cause != Cause::Other;
            let is_muted = cause == Cause::Mute && self.decided == ALARM && verdict != ALARM;
            incident.has_problems = !problems.is_empty();
            incident.agents.extend(problems.iter().map(|key| key.0));
            if verdict == NORMAL || has_ended || is_muted {
                incident.over_at.get_or_insert(now + INCIDENT_ENDS_AFTER);
            }
        }
        self.decided = verdict;
    }
}
