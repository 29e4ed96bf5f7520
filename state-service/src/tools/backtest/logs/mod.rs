//! Replays the logs of web servers and firewalls, through the code with which hooks read them.
//!
//! All lines are first read and sorted by time. So neither their order nor their files change the result, and the thresholds that
//! their peaks suggest can be tried in the same run.

use std::{
    collections::BTreeSet,
    num::NonZeroU32,
    ops::RangeInclusive,
    path::{Path, PathBuf},
};

use anyhow::{Error, Result, anyhow, ensure};
use common::schema::CheckFields;
use engine::scenario::Scenario;
use mappings::{HookOptions, Hooks, Mapping, PerSite, RequestRule, parse_proxy};

use super::ReplayFactory;
use crate::objects::incidents::rule_set::RuleSet;

mod advice;
mod bursts;
mod counters;
mod doubts;
mod files;
mod findings;
mod levels;
mod lines;
mod player;
mod reading;
mod request_filter;
mod sorted_file;
mod text;
mod thresholds;
mod traffic;
mod votes;
mod whole_log;
mod windows;

use advice::Advice;
use files::LogFiles;
use findings::{Findings, Results};
use levels::Levels;
use lines::LineCounts;
use player::Player;
use reading::LogReader;
pub(super) use reading::open;
use thresholds::Thresholds;

/// The site of the lines that name none, as in the usual access log.
const UNNAMED_SITE: &str = "your-site";

#[derive(Debug, clap::Args)]
#[group(skip)]
pub(super) struct LogArgs {
    /// An access log or a firewall log, plain or gzipped; - for standard input. A folder means all files in it. The files of a
    /// site count together, unless you set --quorum, --votes-for or --weight
    #[arg(value_name = "LOG", conflicts_with_all = ["recording", "today", "picture", "warm_up"])]
    pub(super) files: Vec<PathBuf>,
    /// A mapping file, or the name of a bundled mapping; default: the one that matches the log. For a mapping without [events], LOG
    /// has sample records, and the command shows the reports in each
    #[arg(long, env = "MAPPING", value_name = "FILE", value_delimiter = ',')]
    mapping: Vec<PathBuf>,
    /// As in the service: your sites, such as example.com,*.example.com; default: all
    #[arg(long, env = "SITES", value_name = "PATTERN", value_delimiter = ',')]
    sites: Vec<String>,
    /// As in the service: rules whose matches do not count as attacks, such as a geo-block; give each rule's name or its first
    /// words
    #[arg(
        long = "ignore-rule",
        env = "IGNORE_RULE",
        value_name = "RULE",
        value_delimiter = ','
    )]
    ignored_rules: Vec<String>,
    /// As in the service: public addresses or networks of your servers, load balancers and CDN, such as 198.51.100.0/24
    #[arg(
        long = "trusted-proxy",
        env = "TRUSTED_PROXY",
        value_name = "NETWORK",
        value_delimiter = ',',
        value_parser = parse_proxy
    )]
    trusted_proxies: Vec<ipnet::IpNet>,
    /// The site that all lines belong to, if the log does not name one
    #[arg(long, value_name = "SITE", requires = "files")]
    object: Option<String>,
    /// The thresholds for attackers to compare, such as 5,10,25; default: the suggested one
    #[arg(long, value_name = "EVENTS", value_delimiter = ',', requires = "files", value_parser = clap::value_parser!(u8).range(1..=i64::from(CheckFields::MAX_EVENTS)))]
    threshold: Vec<u8>,
    /// The thresholds for requests within a minute to compare, such as 1000,5000
    #[arg(
        long,
        value_name = "REQUESTS",
        value_delimiter = ',',
        requires = "files"
    )]
    requests: Vec<NonZeroU32>,
    /// Like --requests, without served or missing static files; as in the hook's URL, such as 300,shop.example.com:1800; repeatable
    #[arg(long, value_name = "REQUESTS", requires = "files")]
    pages: Vec<PerSite<NonZeroU32>>,
}

impl LogArgs {
    pub(super) fn has_files(&self) -> bool {
        !self.files.is_empty()
    }

    /// All mappings, with the settings that say how they read.
    pub(super) fn hooks<S: Scenario>(&self) -> Result<Hooks> {
        let files = Vec::from_iter(self.mapping.iter().filter(|path| is_file(path)).cloned());
        let sites = if self.sites.is_empty() {
            &["*".to_owned()][..]
        } else {
            &self.sites
        };
        Ok(Hooks::read::<S::Verdict>(&files, S::report_schema())
            .and_then(|all| all.with_sites(sites))
            .map_err(|errors| anyhow!(errors.join("; ")))?
            .with_ignored_rules(&self.ignored_rules)
            .with_proxies(&self.trusted_proxies))
    }

    /// The mapping for the samples in the files: the only one of `--mapping`, unless it reads logs.
    pub(super) fn mapping_of_samples<'h>(&self, hooks: &'h Hooks) -> Option<&'h Mapping> {
        let [path] = &self.mapping[..] else {
            return None;
        };
        let mapping = hooks.get(&name_of(path)).ok();
        mapping.filter(|mapping| self.has_files() && is_file(path) && !mapping.has_events())
    }

    /// All mappings, and the name of the one to use. A service's settings can have several, so then the log decides.
    fn mappings<S: Scenario>(&self) -> Result<(Hooks, Option<String>)> {
        let all = self.hooks::<S>()?;
        let mut names = Vec::new();
        for path in &self.mapping {
            let name = name_of(path);
            let has_events = all.get(&name).map_err(Error::msg)?.has_events();
            ensure!(
                has_events || is_file(path),
                "the mapping {name} has no [events], so it reads no log"
            );
            names.extend(has_events.then_some(name));
        }
        Ok((all, names.pop().filter(|_| names.is_empty())))
    }

    /// Each threshold for attackers with each for requests.
    fn trials(&self) -> Vec<Thresholds> {
        fn each_or_none<T>(given: impl Iterator<Item = T>) -> Vec<Option<T>> {
            let each = Vec::from_iter(given.map(Some));
            if each.is_empty() { vec![None] } else { each }
        }
        let of_requests = self.requests.iter().copied().map(RequestRule::of_requests);
        let of_pages = self.pages.iter().cloned().map(RequestRule::of_pages);
        let rules = each_or_none(of_requests.chain(of_pages));
        let mut trials = Vec::new();
        for attackers in each_or_none(self.threshold.iter().copied().map(PerSite::all)) {
            trials.extend(rules.iter().map(|requests| Thresholds {
                attackers: attackers.clone(),
                requests: requests.clone(),
            }));
        }
        trials
    }

    /// Says which names are missing.
    fn ask_for_sites(&self, lines: &LineCounts) -> Vec<String> {
        let by_mapping = || lines.by_mapping.values();
        let unnamed = BTreeSet::from_iter(by_mapping().flat_map(|mapped| &mapped.unnamed_sites));
        let has_any_site = self.sites.is_empty()
            && self.object.is_none()
            && by_mapping().any(|mapped| mapped.names_sites);
        let notes = [
            has_any_site.then_some("All sites have counted. Name yours with --sites, here and in the service."),
            (unnamed.len() == 1).then_some("The log names no site. Name it with --object, and with object= in the URL."),
            (unnamed.len() > 1).then_some("The logs name no site, so each file has counted as one. If they belong to one site, name it with --object."),
        ];
        notes.into_iter().flatten().map(str::to_owned).collect()
    }
}

/// Is this value of `--mapping` a file, and not the name of a bundled mapping?
fn is_file(mapping: &Path) -> bool {
    mapping.extension().is_some() || mapping.is_file()
}

fn name_of(mapping: &Path) -> String {
    let name = mapping.file_stem().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

/// Reads the lines of this `time`, and replays them with the given thresholds and with the suggested ones.
pub(super) fn replay<S: Scenario>(
    factory: &ReplayFactory<'_, S>,
    args: &LogArgs,
    time: RangeInclusive<i64>,
    rules: RuleSet,
    is_for_json: bool,
) -> Result<Findings> {
    let (mappings, chosen) = args.mappings::<S>()?;
    let files = LogFiles::find(&args.files)?;
    let chosen = chosen.map(|name| mappings.get(&name)).transpose();
    // Users who say how their edges count have several logs of one site.
    let scenario = S::new(factory.rules[1].scenario.clone());
    let are_files_sites = scenario.verdict_of_combined_events().is_some();
    let reader = LogReader {
        mappings: &mappings,
        chosen: chosen.map_err(Error::msg)?,
        options: HookOptions {
            object: args.object.clone(),
            unnamed_object: Some(UNNAMED_SITE.to_owned()),
            ..HookOptions::default()
        },
        unnamed_sites: files.sites(are_files_sites),
        scenario: S::name(),
        canonical: S::canonical,
        time,
    };
    let (votes, lines) = reader.read(&files)?;
    let levels = Levels::measure(&votes, &files, lines.has_access_log())?;
    let player = Player::new(factory, &mappings, &files, &votes, &levels)?;
    // Only JSON shows what the hook's defaults would have raised.
    let mut trials = args.trials();
    trials.retain(|thresholds| is_for_json || thresholds.is_given());
    let results = play_all(player, trials, args, &lines, &levels)?;
    let notes = args.ask_for_sites(&lines);
    let mut findings = Findings::new(rules, lines, &files, levels, results);
    findings.notes.extend(notes);
    Ok(findings)
}

fn play_all<S: Scenario>(
    mut player: Player<'_, S>,
    trials: Vec<Thresholds>,
    args: &LogArgs,
    lines: &LineCounts,
    levels: &Levels,
) -> Result<Results> {
    let play = |thresholds| player.play(thresholds, &[]);
    let trials = trials.into_iter().map(play).collect::<Result<_>>()?;
    let hooks_of = |thresholds: &Thresholds| thresholds.hooks(lines, args.object.as_deref());
    let advice = Advice::find(&mut player, levels, hooks_of)?;
    Ok(Results {
        trials,
        advice,
        counts_together: player.counts_together(),
        losses: player.losses(),
    })
}
