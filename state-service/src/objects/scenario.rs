//! A running scenario without its type.
//!
//! The API knows its scenario only as an [`AnyScenario`], so it is compiled once, and not again for each scenario. The
//! processor knows the type, because its speed matters.

use std::{borrow::Cow, collections::BTreeMap, net::IpAddr};

use common::{
    avro::Schema,
    process::{panics, time::now_ms},
    schema::{
        CheckCodec, Incident, ObjectState, Severity, UNDETERMINED, Verdict as _, VoteValue as _,
    },
};
use engine::{
    scenario::{Scenario, VoteOf},
    service::Rejected,
};
use ipnet::IpNet;
use mappings::fields::Fields;
use serde_json::Value;
use streams::store::{IdDigest, IsMarked, Store, StoreError};
use voting::processor::{census::Census, keys, routine, view};

use super::{
    ObjectResult,
    encoder::{EncodedReport, ReportEncoder},
};

pub(crate) use voting::processor::{routine::Routine, view::Alarm};
/// The error says why a row is damaged.
type RowResult<T> = Result<T, String>;

/// A verdict of the scenario.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KnownVerdict {
    pub(crate) name: &'static str,
    pub(crate) severity: Severity,
    pub(crate) is_routine: bool,
}

impl KnownVerdict {
    /// Is it an alarm, or a routine verdict?
    pub(crate) fn is_finding(self) -> bool {
        self.severity != Severity::Normal || self.is_routine
    }
}

/// The indexes that a store can keep of its rows.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RowIndex {
    InTrouble,
    /// In trouble, or without a verdict.
    Unusual,
    Routine,
}

/// [`Scenario`], [`view`] and [`routine`] explain the methods with the same names.
pub(crate) trait AnyScenario: Send + Sync {
    fn name(&self) -> &'static str;
    fn unit(&self) -> &'static str;
    fn question(&self) -> Option<&str>;
    fn rule_file(&self) -> Option<&str>;
    fn report_fields(&self) -> &[&'static str];
    fn link_fields(&self) -> &[&'static str];
    fn is_kept_field(&self, name: &str) -> bool;
    fn report_schema(&self) -> &Schema;
    /// Does the number of votes for each verdict decide? It does not if votes are numbers, or if the rule depends on
    /// what is in the reports or on who has sent them.
    fn counts_votes(&self) -> bool;
    fn freshness_ms(&self) -> i64;
    /// Without `UNDETERMINED`.
    fn verdicts(&self) -> Vec<KnownVerdict>;
    fn canonical<'i>(&self, id: &'i str) -> Cow<'i, str>;
    /// The id that a new object gets: the canonical spelling of `id`, without the secrets of a URL.
    fn new_id<'i>(&self, id: &'i str) -> Cow<'i, str>;
    fn check_object(&self, id: &str) -> Result<(), String>;
    /// `--trusted-proxy`
    fn trusted_networks(&self) -> &[IpNet];
    fn is_trouble(&self, vote: u8) -> bool;

    /// See [`ReportEncoder::encode`].
    fn encode_report(
        &self,
        fields: Fields<'_>,
        is_given: &dyn Fn(&str) -> bool,
        schema_ids: [Option<u32>; 2],
    ) -> ObjectResult<EncodedReport>;
    /// `None` if the report does not fit today's rules.
    fn decode_report(&self, writer: &Schema, datum: &[u8]) -> Option<Value>;
    /// See [`ReportEncoder::identify`].
    fn identify_report(
        &self,
        value: &[u8],
        writer: &Schema,
        datum: &[u8],
    ) -> Result<EncodedReport, Rejected>;
    fn check_codec(&self) -> &CheckCodec;

    fn verdict(&self, row: &[u8]) -> Option<&'static str>;
    fn state(&self, id: &str, row: &[u8]) -> RowResult<Option<ObjectState>>;
    fn object_state(&self, id: &str, row: &[u8]) -> RowResult<Option<ObjectState>>;
    fn field(&self, id: &str, row: &[u8], name: &str) -> RowResult<Option<common::schema::Fields>>;
    fn incident(&self, row: &[u8]) -> RowResult<Option<Incident>>;
    fn alarm(&self, id: &str, row: &[u8], now_ms: i64) -> RowResult<Option<Alarm>>;
    fn routine(&self, id: &str, row: &[u8], now_ms: i64) -> RowResult<Option<Routine>>;
    fn until_ms(&self, row: &[u8]) -> Option<i64>;
    fn transitions(&self, row: &[u8]) -> RowResult<Vec<view::Transition>>;
    fn votes_needed(&self, row: &[u8]) -> RowResult<BTreeMap<&'static str, Option<u32>>>;
    fn agents_needed(&self, row: &[u8]) -> RowResult<BTreeMap<&'static str, Option<usize>>>;

    fn index(&self, index: RowIndex) -> IsMarked;
    fn count(&self, store: &Store) -> Result<Option<BTreeMap<&'static str, u64>>, StoreError>;
    fn count_idle(&self, store: &Store) -> u64;
    /// See [`Census::count_some`].
    fn count_votes(&self, census: &mut Census, store: &Store, rows: usize) -> anyhow::Result<bool>;
    fn digest(
        &self,
        store: &Store,
        is_wanted: &dyn Fn(&str) -> bool,
    ) -> Result<IdDigest, StoreError>;
    fn scan_findings(
        &self,
        store: &Store,
        visit: &mut dyn FnMut(&[u8], &str),
    ) -> Result<bool, StoreError>;
}

impl dyn AnyScenario + '_ {
    /// `None` also for `UNDETERMINED`.
    pub(crate) fn verdict_named(&self, name: &str) -> Option<KnownVerdict> {
        self.verdicts().into_iter().find(|one| one.name == name)
    }

    /// The part of `check_object` that keeps the trusted networks from being banned.
    pub(crate) fn check_not_trusted(&self, id: &str) -> Result<(), String> {
        let bans = || self.verdicts().iter().any(|verdict| verdict.is_routine);
        match overlapping_network(self.trusted_networks(), id).filter(|_| bans()) {
            Some(trusted) => Err(format!("{id} is protected: --trusted-proxy has {trusted}")),
            None => Ok(()),
        }
    }

    /// With `UNDETERMINED` at the end.
    pub(crate) fn verdict_names(&self) -> Vec<&'static str> {
        let names = self.verdicts().into_iter().map(|verdict| verdict.name);
        names.chain([UNDETERMINED]).collect()
    }
}

/// The first of the `networks` that has an address in common with the address or network `id`.
fn overlapping_network<'n>(networks: &'n [IpNet], id: &str) -> Option<&'n IpNet> {
    if networks.is_empty() {
        return None;
    }
    let own = id
        .parse()
        .or_else(|_| id.parse::<IpAddr>().map(IpNet::from))
        .ok()?;
    networks
        .iter()
        .find(|network| network.contains(&own) || own.contains(*network))
}

/// The only kind of [`AnyScenario`]. The networks are those of `--trusted-proxy`.
pub(crate) struct TypedScenario<S: Scenario>(pub(crate) ReportEncoder<S>, pub(crate) Vec<IpNet>);

impl<S: Scenario> AnyScenario for TypedScenario<S> {
    fn name(&self) -> &'static str {
        S::name()
    }

    fn unit(&self) -> &'static str {
        S::unit()
    }

    fn question(&self) -> Option<&str> {
        self.0.scenario.question()
    }

    fn rule_file(&self) -> Option<&str> {
        self.0.scenario.rule_file()
    }

    fn report_fields(&self) -> &[&'static str] {
        self.0.scenario.report_fields()
    }

    fn link_fields(&self) -> &[&'static str] {
        self.0.scenario.link_fields()
    }

    fn is_kept_field(&self, name: &str) -> bool {
        voting::scenario::is_kept_field(&*self.0.scenario, name)
    }

    fn report_schema(&self) -> &Schema {
        self.0.reports.schema()
    }

    fn counts_votes(&self) -> bool {
        let are_votes_verdicts = VoteOf::<S>::from_index(0).is_some_and(|vote| {
            let mut verdicts = S::Verdict::all().iter();
            verdicts.any(|verdict| vote.label() == verdict.name())
        });
        let agents_for_alarm = || view::agents_for_alarm(&*self.0.scenario, &[], now_ms());
        are_votes_verdicts
            && !self.0.scenario.reads_reports()
            && panics::catch(agents_for_alarm).is_ok_and(|agents| agents.is_some())
    }

    fn freshness_ms(&self) -> i64 {
        self.0.scenario.freshness_ms()
    }

    fn verdicts(&self) -> Vec<KnownVerdict> {
        let all = S::Verdict::all().iter();
        all.map(|verdict| KnownVerdict {
            name: verdict.name(),
            severity: verdict.severity(),
            is_routine: verdict.is_routine(),
        })
        .collect()
    }

    fn canonical<'i>(&self, id: &'i str) -> Cow<'i, str> {
        S::canonical(id)
    }

    fn new_id<'i>(&self, id: &'i str) -> Cow<'i, str> {
        keys::key_of::<S>(id)
    }

    fn check_object(&self, id: &str) -> Result<(), String> {
        self.0.scenario.check_object(id)?;
        (self as &dyn AnyScenario).check_not_trusted(id)
    }

    fn trusted_networks(&self) -> &[IpNet] {
        &self.1
    }

    fn is_trouble(&self, vote: u8) -> bool {
        view::is_trouble(&*self.0.scenario, vote)
    }

    fn encode_report(
        &self,
        fields: Fields<'_>,
        is_given: &dyn Fn(&str) -> bool,
        schema_ids: [Option<u32>; 2],
    ) -> ObjectResult<EncodedReport> {
        self.0.encode(fields, is_given, schema_ids)
    }

    fn decode_report(&self, writer: &Schema, datum: &[u8]) -> Option<Value> {
        serde_json::to_value(self.0.codecs.report(writer, datum).ok()?).ok()
    }

    fn identify_report(
        &self,
        value: &[u8],
        writer: &Schema,
        datum: &[u8],
    ) -> Result<EncodedReport, Rejected> {
        self.0.identify(value, writer, datum)
    }

    fn check_codec(&self) -> &CheckCodec {
        self.0.codecs.checks()
    }

    fn verdict(&self, row: &[u8]) -> Option<&'static str> {
        view::verdict::<S>(row)
    }

    fn state(&self, id: &str, row: &[u8]) -> RowResult<Option<ObjectState>> {
        view::stored_state::<S>(id, row)
    }

    fn object_state(&self, id: &str, row: &[u8]) -> RowResult<Option<ObjectState>> {
        view::state(&*self.0.scenario, &self.0.codecs, id, row, now_ms())
    }

    fn field(&self, id: &str, row: &[u8], name: &str) -> RowResult<Option<common::schema::Fields>> {
        view::field(&*self.0.scenario, &self.0.codecs, id, row, name, now_ms())
    }

    fn incident(&self, row: &[u8]) -> RowResult<Option<Incident>> {
        view::incident::<S>(row)
    }

    fn alarm(&self, id: &str, row: &[u8], now_ms: i64) -> RowResult<Option<Alarm>> {
        view::alarm(&*self.0.scenario, &self.0.codecs, id, row, now_ms)
    }

    fn routine(&self, id: &str, row: &[u8], now_ms: i64) -> RowResult<Option<Routine>> {
        Routine::read(&*self.0.scenario, &self.0.codecs, id, row, now_ms)
    }

    fn until_ms(&self, row: &[u8]) -> Option<i64> {
        routine::until_ms(&*self.0.scenario, &self.0.codecs, row)
    }

    fn transitions(&self, row: &[u8]) -> RowResult<Vec<view::Transition>> {
        view::transitions::<S>(row)
    }

    fn votes_needed(&self, row: &[u8]) -> RowResult<BTreeMap<&'static str, Option<u32>>> {
        view::votes_needed(&*self.0.scenario, row, now_ms())
    }

    fn agents_needed(&self, row: &[u8]) -> RowResult<BTreeMap<&'static str, Option<usize>>> {
        view::agents_needed(&*self.0.scenario, row, now_ms())
    }

    fn index(&self, index: RowIndex) -> IsMarked {
        match index {
            RowIndex::InTrouble => view::may_be_in_trouble::<S>,
            RowIndex::Unusual => view::is_unusual::<S>,
            RowIndex::Routine => routine::is_routine::<S>,
        }
    }

    fn count(&self, store: &Store) -> Result<Option<BTreeMap<&'static str, u64>>, StoreError> {
        view::count::<S>(store)
    }

    fn count_idle(&self, store: &Store) -> u64 {
        view::count_idle::<S>(store)
    }

    fn count_votes(&self, census: &mut Census, store: &Store, rows: usize) -> anyhow::Result<bool> {
        census.count_some(store, &*self.0.scenario, rows)
    }

    fn digest(
        &self,
        store: &Store,
        is_wanted: &dyn Fn(&str) -> bool,
    ) -> Result<IdDigest, StoreError> {
        view::digest::<S>(store, is_wanted)
    }

    fn scan_findings(
        &self,
        store: &Store,
        visit: &mut dyn FnMut(&[u8], &str),
    ) -> Result<bool, StoreError> {
        view::scan_findings::<S>(store, visit)
    }
}

#[cfg(test)]
pub(crate) fn site_attack() -> TypedScenario<site_attack::SiteAttackScenario> {
    use common::avro::{Encoder, registry::Registry};
    use engine::scenario::majority::EdgeRules;
    use site_attack::SiteAttackScenario;
    use voting::processor::Codecs;

    let registry = Registry::offline();
    let states = registry.remember(1, common::schema::STATE).unwrap();
    let reports = registry
        .remember(2, SiteAttackScenario::report_schema())
        .unwrap();
    TypedScenario(
        ReportEncoder {
            scenario: SiteAttackScenario::new(EdgeRules::default()).into(),
            codecs: Codecs::new(Encoder::new(states)).unwrap().into(),
            reports: Encoder::new(reports),
        },
        Vec::new(),
    )
}

#[test]
fn an_address_or_a_network_that_overlaps_a_trusted_one_is_found() {
    let trusted = ["198.51.100.0/25".parse().unwrap()];
    for (id, overlaps) in [
        ("198.51.100.7", true),
        ("198.51.100.0/24", true),
        ("198.51.100.200", false),
        ("2001:db8::/56", false),
        ("shop", false),
    ] {
        assert_eq!(
            overlapping_network(&trusted, id).is_some(),
            overlaps,
            "{id}"
        );
    }
}
