//! The state service: runs a scenario on the engine, and serves the REST API.
//!
//! To build your own state service, write a scenario and call `state_service::main::<MyScenario>()`. For a service that
//! does not vote, see [`processor`].

use std::{ffi::OsString, process::ExitCode, sync::Arc};

use anyhow::Context as _;
use clap::Parser;
use common::{
    config::Validate,
    http::server::raise_file_limit,
    record::Reader,
    shutdown::{self, Shutdown},
    telemetry,
};
use engine::{
    instance::Instance,
    scenario::{ScenarioProcessor, general::Scenario, late::LateReports},
};

use crate::{cluster::Cluster, host::Host, schemas::Schemas};

/// The allocator of the whole process, including librdkafka and RocksDB. The allocator of glibc is slow if one thread
/// allocates memory and another frees it, and this happens for each message.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

mod archive;
mod backtest;
mod batches;
mod cluster;
mod commands;
pub mod config;
mod host;
mod http;
mod looking_back;
mod mapping;
mod memory_limit;
pub mod metrics;
mod news;
mod peers;
pub mod processor;
mod reset;
mod rules;
mod schemas;
mod source_topic;
mod topics;
mod verify;

pub use config::Config;

/// The complete `main` of a state service: reads the settings, runs until SIGTERM or Ctrl-C, and logs errors. With the
/// argument `reset`, resets the application instead. With `backtest`, tries other rules on past reports, and with `verify`,
/// checks the published states. A panic ends the process (see [`common::panics`]).
#[must_use]
pub fn main<S: Scenario>() -> ExitCode {
    let mut args: Vec<OsString> = std::env::args_os().collect();
    let command = if args.len() > 1 {
        args.remove(1)
    } else {
        OsString::new()
    };
    let code = match command.to_str() {
        Some("backtest") => backtest::main::<S>(&args),
        Some("verify") => verify::main::<S>(args),
        _ => {
            return start::<Config<S>>(
                S::name(),
                |config| &config.telemetry,
                async |config, stop| {
                    let texts = common::config::texts::<Config<S>>();
                    run_with(config, texts.as_ref().map(rules::Rules::<S>::flags), stop).await
                },
            );
        }
    };
    common::output::flush();
    code
}

/// The `main` of a service with the settings `C`. `name` is its default application id, and `logs` returns the settings
/// of its logs.
fn start<C: Parser + Validate + 'static>(
    name: &'static str,
    logs: fn(&C) -> &telemetry::Args,
    run: impl AsyncFnOnce(C, Shutdown) -> anyhow::Result<()>,
) -> ExitCode {
    common::panics::end_the_process();
    let mut args: Vec<OsString> = std::env::args_os().collect();
    if args.get(1).is_some_and(|word| word == "reset") {
        args.remove(1);
        let code = reset::main(name, &C::command(), args);
        common::output::flush();
        return code;
    }
    let config: C = common::config::parse();
    telemetry::init(logs(&config));
    small_pages();
    raise_file_limit();
    shutdown::run(async |shutdown| {
        telemetry::reload_on_hang_up(logs).context("signal handlers")?;
        shutdown::restart_for_certificates(shutdown, async |stop| run(config, stop).await).await
    })
}

/// Turns off huge pages, which take a tenth more memory, because objects of different sizes leave them half empty. The
/// allocator does not request them (feature `no_thp`), but some kernels use them by default.
fn small_pages() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::debug!(%error, "huge pages stay");
    }
}

/// Runs a state service until `shutdown`. Then commits, and hands the partitions over to other instances.
///
/// # Errors
/// The service cannot start or continue, for example because its address is in use, or a topic has wrong settings. If
/// the brokers or the registry do not answer, the service waits instead of failing.
pub async fn run<S: Scenario>(config: Config<S>, shutdown: Shutdown) -> anyhow::Result<()> {
    run_with(config, None, shutdown).await
}

/// `flags` are the rules in `config` as texts, if they are known.
async fn run_with<S: Scenario>(
    config: Config<S>,
    flags: Option<Vec<String>>,
    shutdown: Shutdown,
) -> anyhow::Result<()> {
    let host = Host::open(config.common(), S::name(), http::routes::<S>(), &shutdown).await?;
    let scenario = Arc::new(S::new(config.rules.clone()));
    let forgets = config.forget_after.is_some() || scenario.forget_after_ms().is_some();
    let starting = prepare(&config, scenario, flags, &host);
    let count = |query| metrics::count_objects::<S>(query, forgets);
    let result = host.run(starting, count).await;
    host.close().await;
    result
}

/// Waits for Kafka and the schema registry, and starts the engine.
async fn prepare<S: Scenario>(
    config: &Config<S>,
    scenario: Arc<S>,
    flags: Option<Vec<String>>,
    host: &Host<http::App<S>>,
) -> anyhow::Result<(Instance, Arc<Cluster>)> {
    let mappings = config.read_mappings();
    let mappings = mappings.map_err(|mistakes| anyhow::anyhow!(mistakes.join("; ")))?;
    let identity = host.claim()?;
    let names = &host.names;
    let registered = async { Schemas::register(config, names, host.registry().await?).await };
    let (schemas, layout) = tokio::try_join!(registered, host.topics(true))?;
    let Schemas {
        registry,
        codecs,
        dead_letters,
        mut commands,
        reports,
        checks_schema_id,
    } = schemas;
    commands.partitions = Some(layout.partitions);
    let max_validity_ms = rules::as_ms(config.max_validity);
    let forget_after_ms = config.forget_after.map(rules::as_ms);
    let max_skew_ms = i64::try_from(config.max_skew.as_millis())?;
    let calm_for_ms = i64::try_from(config.incident_ends_after.as_millis())?;
    let archive = match &layout.archive {
        Ok(()) => Ok(archive::Archive::new(
            config.kafka.consumer("incidents", &host.application_id),
            names.incidents.clone(),
            &registry,
        )?),
        Err(why) => {
            tracing::warn!("{why}");
            Err(why.clone())
        }
    };
    if let Some(flags) = flags.filter(|_| archive.is_ok()) {
        let started = common::schema::RulesInForce {
            instance: identity.instance_id.clone(),
            started_ms: common::now_ms(),
            flags,
        };
        tokio::spawn(rules::publish(
            config.kafka.clone(),
            registry.clone(),
            names.incidents.clone(),
            started,
        ));
    }
    let (rules, processor_codecs) = (Arc::clone(&scenario), Arc::clone(&codecs));
    let late = Arc::new(LateReports::default());
    let processor_late = Arc::clone(&late);
    let factory = Arc::new(move |_| {
        ScenarioProcessor::new(
            Arc::clone(&rules),
            Arc::clone(&processor_codecs),
            max_skew_ms,
        )
        .with_calm_for(calm_for_ms)
        .with_max_validity(max_validity_ms)
        .with_forget_after(forget_after_ms)
        .with_late_reports(Arc::clone(&processor_late))
    });
    let started = host.start(identity, layout, &registry, dead_letters, factory);
    let (instance, cluster) = started.await?;
    let news = news::News::new(
        config.kafka.consumer("watch", &host.application_id),
        names.states.clone(),
        Reader::of_states(registry.clone())?,
        cluster.query.states_id(),
    );
    let app = http::App {
        cluster: Arc::clone(&cluster),
        commands,
        reports,
        checks_schema_id,
        codecs,
        registry,
        news,
        late,
        archive,
        scenario,
        mappings,
        max_skew_ms,
        max_validity_ms,
        longest_object_id: config.application.max_object_id_bytes,
        notifier_urls: config.notifier_urls.clone(),
    };
    host.started(&cluster, app);
    Ok((instance, cluster))
}
