//! Keeps log filters working after modules have moved.
//!
//! The target of a log line is the path of its module, and operators have such paths in `--log`. So a directive that
//! names a path of an earlier release is also applied to the module's present path.

/// The former and the present path of each module that logs and has moved. An entry also covers the submodules.
#[rustfmt::skip]
const MOVED: &[(&str, &str)] = &[
    ("common::kafka::lost", "common::kafka::reconnect"),
    ("common::metrics", "common::process::metrics"),
    ("common::output", "common::process::output"),
    ("common::panics", "common::process::panics"),
    ("common::record", "common::kafka::record"),
    ("common::registry", "common::avro::registry"),
    ("common::shutdown", "common::process::shutdown"),
    ("common::states", "common::kafka::reader"),
    ("common::telemetry", "common::process::logging"),
    ("common::topics", "common::kafka::topics"),
];

/// The directives to add for those that name former paths: `common::topics=debug` gives `common::kafka::topics=debug`.
/// If two of the results have the same target, the later one must win.
pub(super) fn translate(directives: &[String]) -> Vec<String> {
    let mut split: Vec<_> = directives
        .iter()
        .map(|directive| directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len())))
        .collect();
    // As in the filter itself, a longer target takes precedence.
    split.sort_by_key(|(target, _)| target.len());
    let mut added = Vec::new();
    for (target, level) in split {
        for (former, present) in MOVED {
            if let Some(submodule) = target.strip_prefix(former) {
                added.push(format!("{present}{submodule}{level}"));
            } else if former.starts_with(target) && !present.starts_with(target) {
                added.push(format!("{present}{level}"));
            }
        }
    }
    added
}
