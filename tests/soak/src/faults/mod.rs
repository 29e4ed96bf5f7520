//! The kinds of faults that the soak can inject. Each family of faults has its own file.

mod agents;
mod answers;
mod brokers;
mod coordinator;
pub mod disk;
pub mod inject;
mod log_cut;
mod network;
pub(crate) mod outage;
mod process;
mod source;

use std::fmt;

use serde::Serialize;

/// One kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// An instance is killed and restarted.
    Kill,
    /// An instance is suspended until others have taken over its partitions. Then it resumes.
    Zombie,
    /// An instance is stopped by SIGTERM and restarted.
    Leave,
    /// A new instance with an empty disk joins the cluster, and leaves it again.
    Join,
    /// All connections of an instance to the brokers are closed, and new ones are refused for a while.
    Cut,
    /// The connections of an instance stay open, but transfer nothing for a while.
    Freeze,
    /// All connections of an instance to the brokers are closed. It can connect again at once.
    Reset,
    /// An instance gets all answers of the brokers late.
    Delay,
    /// An instance does not get the answer to EndTxn, so it does not know whether its transaction was committed.
    DropEndTxn,
    /// An instance does not get the answer to AddPartitionsToTxn, the request that adds partitions to a transaction.
    DropAddPartitions,
    /// An instance does not get the answer to AddOffsetsToTxn, the request that adds a consumer group to a transaction.
    DropAddOffsets,
    /// An instance does not get the answer to TxnOffsetCommit, so it does not know whether its offsets are in the
    /// transaction.
    DropOffsetCommit,
    /// An instance does not get the answer to Produce, so it does not know whether its records were written.
    DropProduce,
    /// An instance does not get the answer to InitProducerId, so it does not know whether it owns the transactional id.
    DropInitProducerId,
    /// A broker is stopped by SIGTERM and restarted.
    BrokerRestart,
    /// A broker is killed and restarted.
    BrokerKill,
    /// A broker is suspended for a while, and then resumes.
    BrokerPause,
    /// The broker that leads a partition of the reports topic is killed and restarted.
    LeaderKill,
    /// The only broker is killed, and loses the last records of a partition of the reports topic.
    LogCut,
    /// The disk of an instance is slow for a while.
    SlowDisk,
    /// The disk of an instance is full. The instance must end. It is restarted when there is space again.
    FullDisk,
    /// An instance is killed. Then a file of one of its stores is damaged, and the instance is restarted.
    CorruptStore,
    /// The clock of an agent is wrong for a while.
    AgentClock,
    /// A transaction stays open in the source topic for a while.
    OpenTransaction,
    /// A quota slows the copier of the source topic for a while.
    Quota,
}

/// A kind of fault with its properties.
#[derive(Clone, Copy, Debug)]
pub struct Fault {
    /// The kind of fault.
    pub kind: Kind,
    /// Name of the fault on the command line and in the report.
    pub name: &'static str,
    /// Name of the family, such as `network`. On the command line, it stands for all faults of the family.
    pub family: &'static str,
    /// How often this kind is chosen. A kind with twice the weight is chosen twice as often.
    pub weight: u64,
    /// The shortest and the longest duration of the fault, in ms.
    pub lasts_ms: (i64, i64),
    /// The fault is possible only if there are at least this number of brokers.
    pub brokers: usize,
}

const fn fault(
    kind: Kind,
    name: &'static str,
    family: &'static str,
    weight: u64,
    lasts_ms: (i64, i64),
) -> Fault {
    Fault {
        kind,
        name,
        family,
        weight,
        lasts_ms,
        brokers: 1,
    }
}

impl Fault {
    /// All faults that the soak can inject.
    pub const ALL: [Self; 25] = [
        fault(Kind::Kill, "kill", "process", 12, (0, 2_500)),
        fault(Kind::Zombie, "zombie", "process", 8, (2_500, 5_000)),
        fault(Kind::Leave, "leave", "process", 6, (0, 2_000)),
        fault(Kind::Join, "join", "process", 4, (500, 2_500)),
        fault(Kind::Cut, "cut", "network", 6, (300, 4_000)),
        fault(Kind::Freeze, "freeze", "network", 6, (300, 4_000)),
        fault(Kind::Reset, "reset", "network", 6, (0, 200)),
        fault(Kind::Delay, "delay", "network", 4, (500, 2_500)),
        fault(Kind::DropEndTxn, "drop-end-txn", "answers", 8, (0, 0)),
        fault(
            Kind::DropAddPartitions,
            "drop-add-partitions",
            "answers",
            4,
            (0, 0),
        ),
        fault(
            Kind::DropAddOffsets,
            "drop-add-offsets",
            "answers",
            5,
            (0, 0),
        ),
        fault(
            Kind::DropOffsetCommit,
            "drop-offset-commit",
            "answers",
            5,
            (0, 0),
        ),
        fault(Kind::DropProduce, "drop-produce", "answers", 5, (0, 0)),
        // Only a starting instance sends this request. So this fault also restarts an instance.
        fault(
            Kind::DropInitProducerId,
            "drop-init-producer-id",
            "answers",
            3,
            (0, 0),
        ),
        fault(
            Kind::BrokerRestart,
            "broker-restart",
            "brokers",
            1,
            (0, 2_000),
        ),
        fault(Kind::BrokerKill, "broker-kill", "brokers", 1, (0, 2_000)),
        fault(
            Kind::BrokerPause,
            "broker-pause",
            "brokers",
            2,
            (500, 5_000),
        ),
        Fault {
            brokers: 3,
            ..fault(Kind::LeaderKill, "leader-kill", "brokers", 3, (0, 3_000))
        },
        fault(Kind::LogCut, "log-cut", "brokers", 2, (0, 1_000)),
        fault(Kind::SlowDisk, "slow-disk", "disk", 5, (500, 3_000)),
        // This fault is rare, because it takes long: a service notices a full disk only when it writes, which can take
        // 30 s.
        fault(Kind::FullDisk, "full-disk", "disk", 1, (0, 1_000)),
        fault(Kind::CorruptStore, "corrupt-store", "disk", 4, (0, 500)),
        fault(Kind::AgentClock, "agent-clock", "agents", 4, (500, 4_000)),
        fault(
            Kind::OpenTransaction,
            "open-transaction",
            "source",
            8,
            (500, 14_000),
        ),
        fault(Kind::Quota, "quota", "source", 3, (3_000, 12_000)),
    ];

    /// The properties of this kind of fault.
    pub fn of(kind: Kind) -> Self {
        let found = Self::ALL.into_iter().find(|fault| fault.kind == kind);
        found.unwrap_or_else(|| unreachable!("every kind is in the list"))
    }

    /// Returns the kind of fault with this name, or all kinds of the family with this name.
    ///
    /// # Errors
    /// No kind and no family has this name.
    pub fn parse(text: &str) -> Result<Vec<Kind>, String> {
        let named = Self::ALL
            .iter()
            .filter(|f| f.name == text || f.family == text);
        let kinds: Vec<Kind> = named.map(|fault| fault.kind).collect();
        if kinds.is_empty() {
            let names: Vec<_> = Self::ALL.iter().map(|fault| fault.name).collect();
            return Err(format!(
                "no fault and no family; the faults are {}",
                names.join(", ")
            ));
        }
        Ok(kinds)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(Fault::of(*self).name)
    }
}
