//! What only programs of earlier releases use: old paths and names, and the old verifier. All of it stays valid, which
//! `tests/releases` checks. New code does not use it.
#![allow(missing_docs, reason = "documented at their present paths")]

#[allow(deprecated, reason = "it defines the deprecated verifier")]
mod verifier;

// Old paths.
pub use crate::{
    compat::{
        instance::{config, identity, kafka_monitor as guard, query, reset},
        kafka::{fetch, produce},
        store::{digest, memory},
        task::{intake, lookup},
        worker::commit,
    },
    runtime::{
        task::{epoch, objects, processor, timers},
        worker::watchdog,
    },
};

pub mod instance {
    pub use crate::runtime::instance::{
        InstanceOptions as Options, InstanceSettings as Settings, *,
    };

    pub mod config {
        pub use crate::runtime::instance::config::{InstanceArgs as Args, *};
    }

    pub mod identity {
        pub use crate::runtime::instance::identity::{InstanceFolder as Slot, *};
    }

    pub mod kafka_monitor {
        pub use crate::runtime::instance::kafka_monitor::{MonitorSettings as Settings, *};
    }

    pub mod query {
        pub use crate::runtime::instance::query::{
            ClusterView as View, ReadRoute as Route, RecordOutcome as Outcome, *,
        };
    }

    pub mod reset {
        pub use crate::runtime::instance::reset::{ResetPlan as Survey, ResetTarget as Target, *};
    }
}

pub mod kafka {
    pub use crate::runtime::kafka::*;

    pub mod fetch {
        pub use crate::runtime::kafka::fetch::{PartitionEnd as End, *};
    }

    pub mod produce {
        pub use crate::runtime::kafka::produce::{
            BatchProducer as Producer, KeyValue as Message, PinnedRecords as Records,
            TopicIndex as Topic, *,
        };
    }
}

pub mod membership {
    pub use crate::runtime::membership::{
        InstanceRow as Row, InstanceStatus as Status,
        MAX_SUSPECTED_AFTER as SUSPECTED_AFTER_AT_MOST, MembershipUpdate as Update,
        PartitionRole as Role, PossibleWriter as Writer, StartCondition as Start,
        assign::AssignmentRules as Rules, *,
    };

    pub mod assign {
        pub use crate::runtime::membership::assign::{
            AssignmentRules as Rules, CurrentPlacement as Before, Placement as Share, *,
        };
    }

    pub mod lease {
        pub use crate::runtime::membership::lease::*;
        use crate::runtime::membership::{SUSPECTED_AFTER, link::HEARTBEAT_INTERVAL};

        /// The length of a lease while Kafka is near.
        pub const LEASE: std::time::Duration =
            HEARTBEAT_INTERVAL.saturating_mul(SUSPECTED_AFTER - 2);
    }

    pub mod link {
        pub use crate::runtime::membership::{MembershipUpdate as Update, link::*};
    }

    pub mod local {
        pub use crate::runtime::membership::local::{
            LocalPartition as Held, PartitionAction as Action, PartitionPhase as Phase, *,
        };
    }
}

pub mod restore {
    pub use crate::runtime::restore::{
        RestoreJob as Job, RestorePhase as Phase, RestoreResult as Done,
        RestorerSettings as Settings, StoresProgress as Stores, *,
    };
}

pub mod store {
    pub use crate::runtime::store::{
        DiscardReason as Reason, StoreError as Error, StoreFault as Trouble, StoreFolder as Folder,
        StoreResources as Shared, *,
    };

    pub mod digest {
        pub use crate::runtime::store::digest::{
            DigestResult as Verdict, INTERVAL_MS as EVERY_MS, *,
        };
    }

    pub mod memory {
        pub use crate::runtime::store::memory::{
            MIN_MIB as LEAST_MIB, MemoryPool as Pool, MemoryShares as Shares, *,
        };
    }
}

pub mod task {
    pub use crate::runtime::task::{
        EpochSize as Load, ProcessOutcome as Progress, TaskSettings as Settings, *,
    };

    pub mod intake {
        pub use crate::runtime::task::intake::{RecordLimits as Limits, *};
    }

    pub mod lookup {
        pub use crate::runtime::task::lookup::{SchemaLookup as Lookup, *};
    }
}

pub mod worker {
    pub use crate::runtime::worker::{
        ProcessorFactory as Factory, WorkerCommand as Order, WorkerEvent as Report,
        WorkerSettings as Settings, *,
    };

    pub mod commit {
        pub use crate::runtime::worker::commit::{
            CommitOutcome as Outcome, CommitRequest as Request, CommitterSettings as Settings,
            HUNG_CALL_TIMEOUT as CALL_ENDS_WITHIN, MissingRecord as Missing, *,
        };
    }
}

/// Re-exported by `scenario`.
pub(crate) mod in_scenario {
    pub use crate::voting::processor::{Codecs, ScenarioProcessor, check_time, late, view};

    pub mod history {
        pub use crate::voting::object::history::{
            StoredCommand as Command, StoredTransition as Transition, *,
        };
    }

    pub mod object {
        pub use crate::voting::object::{
            AgentVote as Slot, CurrentState as Current, StoredObject as Stored, *,
        };
    }

    pub mod replay {
        pub use crate::voting::audit::replay::{ReplayEvent as Found, *};
    }

    pub mod verify {
        pub use crate::compat::verifier::{
            InputRecord as Input, ObjectTimeline as Past, PartitionFacts as Partition,
            PublishedState as Published, StateCheck as Outcome, *,
        };
    }
}

/// Re-exported by `voting::audit`.
pub(crate) mod in_audit {
    pub mod verify {
        pub use crate::compat::verifier::*;
    }
}

pub(crate) mod in_general {
    use std::any::Any;

    use crate::voting::scenario::majority::{EdgeRules, KOfN, Rules};

    /// The default of `Scenario::meaning`. Scenarios of release 0.6 got the meaning of the ready-made rules without implementing
    /// that method, and their commits have stored it. No trait can provide it, because any type can be the rules of a scenario.
    pub(crate) fn default_meaning(rules: &dyn Any) -> Option<String> {
        if let Some(rules) = rules.downcast_ref::<Rules>() {
            return Some(KOfN::from(rules.clone()).meaning());
        }
        if let Some(rules) = rules.downcast_ref::<KOfN>() {
            return Some(rules.meaning());
        }
        rules.downcast_ref().map(EdgeRules::meaning)
    }
}

// The numbers of some capabilities.
pub(crate) mod in_store {
    pub const UPGRADED_OBJECT_LAYOUT: u8 = 5;
    pub const VALUE_COMMANDS_LAYOUT: u8 = 9;
}

pub(crate) mod in_object {
    pub const INCIDENT_LAYOUT: u8 = 6;
    pub const EXCLUSIONS_LAYOUT: u8 = 8;
    pub const EVENTS_LAYOUT: u8 = 9;
}

pub(crate) mod in_silences {
    pub const PATTERN_SILENCES_LAYOUT: u8 = 9;
}
