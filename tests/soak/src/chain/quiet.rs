//! Judges the messages of a quiet run: no page, and at most one warning for each cause.

use std::collections::BTreeSet;

/// `subjects` are those of all mails. Each of the `reboots` may have a mail with its period.
pub(super) fn findings(subjects: &[String], pages: usize, reboots: usize) -> Vec<String> {
    let mut findings = Vec::new();
    if pages > 0 {
        findings.push(format!("{pages} pages in a quiet run"));
    }
    let gaps = subjects.iter().filter(|subject| is_gap(subject)).count();
    if gaps > reboots {
        findings.push(format!("{gaps} mails about {reboots} reboots"));
    }
    let mut causes = BTreeSet::new();
    let parts = subjects.iter().flat_map(|subject| subject.split("; "));
    for part in parts.filter(|part| !is_gap(part)) {
        if !part.starts_with("AGENT ")
            || !causes_of(part)
                .into_iter()
                .all(|cause| causes.insert(cause))
        {
            findings.push(format!("a needless mail: {part}"));
        }
    }
    findings
}

fn is_gap(subject: &str) -> bool {
    subject.contains("ALERTING GAP") || subject.contains("ALERTING RESTORED")
}

/// Splits `AGENT REPORTS LOST 2 warnings: a, b` into a title for each name.
fn causes_of(part: &str) -> Vec<String> {
    let Some((head, names)) = part.split_once(" warnings: ") else {
        return vec![part.to_owned()];
    };
    let title = head.trim_end_matches(char::is_numeric);
    names
        .split(", ")
        .map(|name| format!("{title}{name}"))
        .collect()
}

#[test]
fn only_one_mail_for_each_cause_is_allowed() {
    for (subjects, pages, expected) in [
        (
            &["AGENT SILENT a", "AGENT SILENT b; ALERTING GAP chain"][..],
            0,
            0,
        ),
        (&[], 1, 1),
        (&["ALERTING GAP chain", "ALERTING RESTORED notifier"], 0, 1),
        (&["AGENT SILENT 2 warnings: a, b", "AGENT SILENT b"], 0, 1),
        (&["UNDER ATTACK shop"], 0, 1),
    ] {
        let subjects = Vec::from_iter(subjects.iter().map(ToString::to_string));
        assert_eq!(
            findings(&subjects, pages, 1).len(),
            expected,
            "{subjects:?}"
        );
    }
}
