//! The filters that judge a line of AWS WAF or Cloudflare. Both list all rules that a request has matched, and an expression cannot
//! search nested lists.

use minijinja::Value;

use super::filters::{elements, field, text};

const NOT_BLOCKED: &str = " (not blocked)";
const CHALLENGED: &str = " (challenged)";

/// Names the rule that shows an attack in a line of AWS WAF.
pub(crate) fn aws_rule(line: &Value) -> Value {
    let groups = Vec::from_iter(elements(&field(line, "ruleGroupList")));
    let deciding = || {
        let mut rules = groups.iter().map(|group| field(group, "terminatingRule"));
        let in_group = rules
            .rfind(Value::is_true)
            .map(|rule| field(&rule, "ruleId"));
        let rule = in_group.unwrap_or_else(|| field(line, "terminatingRuleId"));
        // A request was blocked even if the log has lost the name of the rule.
        if rule.is_true() {
            rule
        } else {
            "unnamed rule".into()
        }
    };
    let is_default = || text(&field(line, "terminatingRuleId")) == "Default_Action";
    let (rule, remark) = match text(&field(line, "action")) {
        "BLOCK" if !is_default() => (Some(deciding()), ""),
        "CHALLENGE" | "CAPTCHA" if is_aws_flood_rule(line, text(&deciding())) => {
            (Some(deciding()), CHALLENGED)
        }
        _ => (
            groups
                .iter()
                .find_map(aws_overridden_rule)
                .or_else(|| aws_counted_injection(line)),
            NOT_BLOCKED,
        ),
    };
    rule.map_or(Value::UNDEFINED, |rule| {
        format!("{}{remark}", text(&rule)).into()
    })
}

/// Ordinary visitors get the challenges of other rules, too.
fn is_aws_flood_rule(line: &Value, rule: &str) -> bool {
    let is_this_rule = |limit: Value| text(&field(&limit, "rateBasedRuleName")) == rule;
    [
        "ChallengeAllDuringEvent",
        "ChallengeDDoSRequests",
        "DDoSRequests",
    ]
    .contains(&rule)
        || text(&field(line, "terminatingRuleType")) == "RATE_BASED"
        || elements(&field(line, "rateBasedRuleList")).any(is_this_rule)
}

/// The rule of a group that would have blocked the request without an override to Count.
fn aws_overridden_rule(group: &Value) -> Option<Value> {
    let blocks = |rule: &Value, action: &str| text(&field(rule, action)) == "BLOCK";
    let of_whole_group =
        Some(field(group, "terminatingRule")).filter(|rule| blocks(rule, "action"));
    let rule = of_whole_group
        .or_else(|| {
            elements(&field(group, "nonTerminatingMatchingRules"))
                .find(|rule| blocks(rule, "overriddenAction"))
        })
        // This is the older form of an override.
        .or_else(|| elements(&field(group, "excludedRules")).next());
    rule.map(|rule| field(&rule, "ruleId"))
}

/// A site's own rule that only counts, and has found SQL injection or XSS. Other counting rules only set labels or measure.
fn aws_counted_injection(line: &Value) -> Option<Value> {
    let mut rules = elements(&field(line, "nonTerminatingMatchingRules"));
    let is_injection =
        |detail: Value| ["SQL_INJECTION", "XSS"].contains(&text(&field(&detail, "conditionType")));
    let rule = rules.find(|rule| elements(&field(rule, "ruleMatchDetails")).any(is_injection))?;
    Some(field(&rule, "ruleId"))
}

/// What one action of Cloudflare says about a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Evidence {
    /// Has the remark for the name of the rule.
    Attack(&'static str),
    Harmless,
    Unclear,
}

/// An action, and the product that has taken it; both in lower case.
struct CloudflareAction {
    action: String,
    source: String,
    /// Its position in the lists of `http_requests`, unless it has ended the request.
    index: Option<usize>,
}

impl CloudflareAction {
    /// All actions in a line. The one that has ended the request comes first.
    fn all(line: &Value) -> Vec<Self> {
        let lower = |value: &Value| text(value).to_ascii_lowercase();
        let last = lower(&first_text(line, &["SecurityAction", "Action", "action"]));
        let actions =
            Vec::from_iter(elements(&field(line, "SecurityActions")).map(|one| lower(&one)));
        if last.is_empty() && actions.is_empty() {
            return Vec::new();
        }
        let sources =
            Vec::from_iter(elements(&field(line, "SecuritySources")).map(|one| lower(&one)));
        let last_source = match actions.iter().position(|action| *action == last) {
            Some(index) => sources.get(index).cloned(),
            None => sources.first().filter(|_| sources.len() == 1).cloned(),
        };
        let mut all = vec![Self {
            action: last,
            source: last_source.unwrap_or_else(|| lower(&first_text(line, &["Source", "source"]))),
            index: None,
        }];
        all.extend(actions.into_iter().enumerate().map(|(index, action)| Self {
            action,
            source: sources.get(index).cloned().unwrap_or_default(),
            index: Some(index),
        }));
        all
    }

    fn evidence(&self) -> Evidence {
        const BLOCKS: [&str; 3] = ["block", "connectionclose", "forceconnectionclose"];
        const CHALLENGES: [&str; 5] = [
            "challenge",
            "jschallenge",
            "managedchallenge",
            "challengefailed",
            "jschallengefailed",
        ];
        let action = self.action.as_str();
        let is_passed = ["solved", "bypassed", "skipped"]
            .iter()
            .any(|end| action.ends_with(end));
        match (action, self.source.as_str()) {
            ("" | "unknown" | "allow" | "bypass" | "skip" | "rewrite", _) => Evidence::Harmless,
            // These turn visitors away for where they come from.
            (_, "asn" | "country" | "zonelockdown") => Evidence::Harmless,
            _ if is_passed => Evidence::Harmless,
            _ if BLOCKS.contains(&action) => Evidence::Attack(""),
            (_, "") => Evidence::Unclear,
            ("log", "firewallmanaged" | "waf" | "l7ddos") => Evidence::Attack(NOT_BLOCKED),
            ("log", _) => Evidence::Harmless,
            (_, "l7ddos" | "ratelimit") if CHALLENGES.contains(&action) => {
                Evidence::Attack(CHALLENGED)
            }
            // Ordinary visitors get the challenges of other products, too.
            _ if CHALLENGES.contains(&action) => Evidence::Harmless,
            _ => Evidence::Unclear,
        }
    }

    fn rule(&self, line: &Value) -> String {
        const NAMES: [&str; 6] = [
            "Description",
            "SecurityRuleDescription",
            "description",
            "RuleID",
            "SecurityRuleID",
            "ruleId",
        ];
        let name = match self.index {
            None => Some(first_text(line, &NAMES)),
            Some(index) => elements(&field(line, "SecurityRuleIDs")).nth(index),
        };
        let name = name.as_ref().map(text).filter(|name| !name.is_empty());
        name.unwrap_or(&self.source).to_owned()
    }
}

/// The first of these fields that has a text.
fn first_text(line: &Value, names: &[&str]) -> Value {
    let mut values = names.iter().map(|name| field(line, name));
    values
        .find(|value| !text(value).is_empty())
        .unwrap_or_default()
}

/// Names the rule that shows an attack in a line of Cloudflare.
pub(crate) fn cloudflare_rule(line: &Value) -> Value {
    let found = CloudflareAction::all(line).into_iter().find_map(|action| {
        let Evidence::Attack(remark) = action.evidence() else {
            return None;
        };
        let rule = action.rule(line);
        Some(if rule.is_empty() {
            action.action
        } else {
            rule + remark
        })
    });
    found.map_or(Value::UNDEFINED, Value::from)
}

/// Names an action in a line of Cloudflare that may or may not show an attack.
pub(crate) fn cloudflare_doubt(line: &Value) -> Value {
    let mut actions = CloudflareAction::all(line).into_iter();
    match actions.find(|action| action.evidence() == Evidence::Unclear) {
        Some(CloudflareAction { action, source, .. }) if source.is_empty() => format!(
            "action {action} without its source: add Source or SecuritySources to the Logpush job"
        )
        .into(),
        Some(CloudflareAction { action, .. }) => format!("unknown action {action}").into(),
        None => Value::UNDEFINED,
    }
}
