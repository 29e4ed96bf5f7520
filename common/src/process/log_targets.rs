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
    ("engine::instance", "engine::runtime::instance"),
    ("engine::membership", "engine::runtime::membership"),
    ("engine::restore", "engine::runtime::restore"),
    ("engine::restore::upkeep", "engine::runtime::restore::maintenance"),
    ("engine::scenario", "engine::voting::scenario"),
    ("engine::scenario::processor", "engine::voting::processor"),
    ("engine::store", "engine::runtime::store"),
    ("engine::task", "engine::runtime::task"),
    ("engine::worker", "engine::runtime::worker"),
    ("engine::worker::standstill", "engine::runtime::worker::stall"),
    ("notifier::active", "notifier::leader"),
    ("notifier::active::seat", "notifier::leader::election"),
    ("state_service::archive", "state_service::incidents::archive"),
    ("state_service::backtest", "state_service::cli::backtest"),
    ("state_service::batches", "state_service::cluster::batches"),
    ("state_service::host", "state_service::server::host"),
    ("state_service::http", "state_service::api"),
    ("state_service::http::reports::batch", "state_service::api::reports"),
    ("state_service::http::watch", "state_service::watch::watcher"),
    ("state_service::http::writes", "state_service::objects::writer"),
    ("state_service::memory_limit", "state_service::server::memory_limit"),
    ("state_service::metrics", "state_service::server::object_gauges"),
    ("state_service::news", "state_service::watch::feed"),
    ("state_service::peers", "state_service::cluster::peers"),
    ("state_service::rules", "state_service::incidents::rules"),
    ("state_service::schemas", "state_service::server::schemas"),
    ("state_service::source_topic", "state_service::server::source_topic"),
    ("state_service::topics", "state_service::server::topics"),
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
