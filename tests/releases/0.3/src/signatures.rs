//! Calls functions whose signatures have types that were renamed since. The old names must give the same signatures.
#![allow(dead_code, reason = "only the compiler checks these functions")]

use std::{
    collections::BTreeMap,
    ops::Range,
    path::PathBuf,
    sync::{Arc, mpsc::Sender},
};

use common::{
    avro::{self, Decoder, Encoder, Schema},
    record,
    registry::{self, Registry},
    schema::{AnyCommand, CommandDecoder, State},
    topics::Names,
    wire,
};
use engine::{
    commit, digest,
    membership::{self, Cluster, local},
    processor::{Failure, Processor},
    produce, query, restore,
    scenario::{Codecs, general::Scenario, verify, view},
    store::{
        self, Store,
        rows::{RowRef, Rows},
    },
    task::{
        self,
        objects::{Entry, Objects},
    },
};

macro_rules! calls {
    ($($($wait:ident)? [$($generics:tt)*] ($($argument:ident: $type:ty),*) -> $result:ty = $function:expr;)*) => {$(
        const _: () = {
            async fn call<$($generics)*>($($argument: $type),*) -> $result {
                $function($($argument),*)$(.$wait)?
            }
        };
    )*};
}

type Stored<T> = Result<T, store::Error>;
type Visit = fn(&[u8], &[u8]) -> bool;

calls! {
    [] (id: u32, text: &str, others: &[String]) -> Result<Schema, avro::Error> = Schema::parse_with;
    [] (this: &Schema, datum: &[u8]) -> Result<State, avro::Error> = Schema::read;
    [] (this: &Decoder<State>, writer: &Schema, datum: &[u8]) -> Result<State, avro::Error> = Decoder::decode;
    [] (this: &Decoder<State>, writer: &Schema, datum: &[u8], buffer: &mut Vec<u8>) -> Result<State, avro::Error> = Decoder::read;
    [] (this: &Encoder<State>, value: &State) -> Result<Vec<u8>, avro::Error> = Encoder::encode;
    [] (this: &CommandDecoder, writer: &Schema, datum: &[u8]) -> Result<Option<AnyCommand>, avro::Error> = CommandDecoder::decode;
    [] (value: &[u8]) -> Result<(u32, &[u8]), wire::Error> = wire::split;
    await [] (this: &record::Reader<State>, value: &[u8]) -> Result<State, record::Error> = record::Reader::read;
    await [] (this: &Registry, topic: &str, text: &str) -> Result<Arc<Schema>, registry::Error> = Registry::register;
    await [] (this: &Registry, id: u32) -> Result<Arc<Schema>, registry::Error> = Registry::resolve;
    await [] (this: &Registry, topic: &str, name: &str) -> Result<(Arc<Schema>, String, Vec<String>), registry::Error> = Registry::latest;
    [] (this: &Registry, id: u32, text: &str) -> Result<Arc<Schema>, registry::Error> = Registry::remember;
    await [] (args: &registry::Args, topic: &str) -> anyhow::Result<Vec<String>> = registry::records_in;

    [] (this: &query::Query, key: &[u8]) -> query::Route = query::Query::route;
    [R: produce::Records] (this: &mut produce::Producer, topic: produce::Topic, partition: Option<i32>, records: &Arc<R>, range: Range<usize>, goes_on: fn() -> bool) -> rdkafka::error::KafkaResult<()> = produce::Producer::produce_held;
    [] (this: &local::LocalPartitions) -> &BTreeMap<u32, local::Held> = local::LocalPartitions::held;
    [] (this: &Cluster) -> BTreeMap<u32, membership::Role> = Cluster::roles;
    [] (this: &Cluster, partition: u32, fenced: &BTreeMap<String, u64>) -> membership::Start = Cluster::start;
    [] (settings: restore::Settings, done: fn(restore::Done)) -> anyhow::Result<(Sender<restore::Job>, Arc<restore::Stores>)> = restore::start;
    await [S: Scenario] (registry: &Registry, names: &Names) -> Result<Codecs<S>, avro::Error> = Codecs::register;
    [S: Scenario] (this: &mut verify::Verifier<S>, id: &str, inputs: &[verify::Input], partition: &verify::Partition, checked: verify::Checked) -> Result<Option<(i64, String)>, Failure> = verify::Verifier::missing;
    [S: Scenario] (store: &Store) -> Stored<Option<BTreeMap<&'static str, u64>>> = view::count::<S>;
    [] (this: &Store, class: fn(&[u8]) -> Option<store::Class>) -> Stored<bool> = Store::count_some;
    [] (this: &mut digest::Comparison, theirs: digest::Digest, mine: u64) -> digest::Verdict = digest::Comparison::on_digest;
    [] (shared: store::Shared, path: PathBuf, generation: String) -> store::Folder = store::Folder::new;
    [] (this: &Store, is_marked: store::IsMarked, from: &[u8], visit: Visit) -> Stored<()> = Store::scan_marked;
    [] (this: &Store) -> Stored<Option<u64>> = Store::known_digest;
    [] (this: &Store) -> Stored<u64> = Store::digest;
    [] (this: &Store) -> Stored<Option<String>> = Store::generation;
    [] (this: &Store, key: &[u8]) -> Stored<Option<Vec<u8>>> = Store::get;
    [] (this: &Store, from: &[u8], visit: Visit) -> Stored<()> = Store::scan;
    [] (this: &Store, rows: &Rows, timers: &Rows, digest: u64, position: i64, changes: &[store::ClassChange]) -> Stored<()> = Store::apply_committed;
    [] (this: &Store, rows: Vec<RowRef<'_>>, position: i64, digest: Option<u64>) -> Stored<()> = Store::apply;
    [] (this: &Store, rows: Vec<RowRef<'_>>, position: i64) -> Stored<()> = Store::ingest;
    [P: Processor] (partition: u32, settings: task::Settings, processor: P, store: Arc<Store>, offset: i64) -> Stored<task::Task<P>> = task::Task::new;
    ['o, P: Processor] (this: &'o mut Objects<P::Value>, key: &[u8]) -> Stored<&'o mut Entry<P::Value>> = Objects::entry;
    [] (config: rdkafka::ClientConfig, topic: &str, offsets: &BTreeMap<i32, i64>) -> Result<BTreeMap<i32, commit::Missing>, String> = commit::missing;
}

/// A variant can be imported, unlike a constant with its name.
fn is_for_incidents(to: task::epoch::Destination) -> bool {
    use task::epoch::Destination::Incidents;
    to == Incidents
}
