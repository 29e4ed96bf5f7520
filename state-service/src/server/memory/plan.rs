//! Divides `--memory-mb` among HTTP, the engine's parts and the rows of the state.

use streams::store::memory::MemoryShares;

use crate::budget::HttpBudget;

/// With this much memory, in MiB, each part has what it needs. Further memory is for the state.
pub(super) const BASE_MB: usize = 576;
/// Advice is a multiple of this, in MiB.
const ADVICE_STEP_MB: usize = 64;

/// Where the value of `--memory-mb` comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MemoryOrigin {
    Setting,
    Container,
    Machine,
    SmallMachine,
    Minimum,
}

impl MemoryOrigin {
    pub(super) fn describe(self) -> &'static str {
        match self {
            Self::Setting => "--memory-mb",
            Self::Container => "the container's limit minus headroom, but at least 160",
            Self::Machine => "an eighth of the machine's memory, divided among the instances",
            Self::SmallMachine => {
                "the machine's memory minus headroom, divided among the instances, but at least 160"
            }
            Self::Minimum => "the usual default",
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct MemoryPlan {
    pub(super) memory_mb: usize,
    pub(super) origin: MemoryOrigin,
    pub(super) workers: u32,
}

impl MemoryPlan {
    /// The limits of HTTP grow only with an explicit value, which may have been raised for them.
    pub(super) fn http_budget(self) -> HttpBudget {
        HttpBudget::of(match self.origin {
            MemoryOrigin::Setting => self.memory_mb,
            _ => self.memory_mb.min(BASE_MB),
        })
    }

    /// Beyond [`BASE_MB`], the object caches keep their proportion, and RocksDB's caches a third of theirs. The epochs and
    /// queues of each worker stop growing.
    pub(super) fn shares(self) -> MemoryShares {
        let proportional = MemoryShares::of(engine_mb(self.memory_mb), self.workers);
        if self.memory_mb <= BASE_MB {
            return proportional;
        }
        let base = MemoryShares::of(engine_mb(BASE_MB), 1);
        MemoryShares {
            stores: base.stores + (proportional.stores - base.stores) / 3,
            objects: proportional.objects,
            epoch: proportional.epoch.min(base.epoch),
            queue: proportional.queue.min(base.queue),
            restore_queue: base.restore_queue,
        }
    }

    /// The bytes that rows may use besides the shares, while HTTP uses `http_bytes`.
    pub(super) fn spare_bytes(self, http_bytes: usize) -> usize {
        if self.memory_mb <= BASE_MB {
            return 0;
        }
        let for_http = http_bytes.max(HttpBudget::share_mb(BASE_MB) << 20);
        let for_engine = self.shares().total(self.workers as usize);
        MemoryShares::rows_in((self.memory_mb << 20).saturating_sub(for_http + for_engine))
    }

    /// The `--memory-mb` that holds this many bytes of rows.
    pub(super) fn memory_mb_for(self, row_bytes: usize) -> usize {
        let mut plan = self;
        plan.memory_mb = self.memory_mb.next_multiple_of(ADVICE_STEP_MB);
        while plan.most_row_bytes() < row_bytes {
            plan.memory_mb += ADVICE_STEP_MB;
        }
        plan.memory_mb
    }

    /// Under a steady load, rows also get the share of the object caches, and two thirds of that of the epochs.
    fn most_row_bytes(self) -> usize {
        let shares = self.shares();
        let epochs = shares.epoch * self.workers as usize;
        (shares.stores + epochs) / 3 * 2 + shares.objects + self.spare_bytes(0)
    }
}

fn engine_mb(memory_mb: usize) -> usize {
    memory_mb - HttpBudget::share_mb(memory_mb)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(memory_mb: usize, workers: u32) -> MemoryPlan {
        MemoryPlan {
            memory_mb,
            origin: MemoryOrigin::Setting,
            workers,
        }
    }

    #[test]
    fn all_parts_together_stay_within_the_setting() {
        for memory_mb in [576, 577, 1_280, 2_048, 65_536] {
            for workers in [1, 2, 8] {
                let plan = plan(memory_mb, workers);
                let engine = plan.shares().total(workers as usize);
                for http in [0, HttpBudget::share_mb(memory_mb) << 20] {
                    let spare = plan.spare_bytes(http) / 100 * 115;
                    assert!(engine + http + spare <= memory_mb << 20, "{plan:?}, {http}");
                }
            }
        }
    }

    #[test]
    fn further_memory_is_for_the_state() {
        let base = plan(BASE_MB, 1);
        assert_eq!(base.shares(), MemoryShares::of(432, 1));
        assert_eq!(base.spare_bytes(0), 0);
        let further = plan(BASE_MB + 1_000, 1).most_row_bytes() - base.most_row_bytes();
        assert!((840..870).contains(&(further >> 20)), "{further}");
    }

    #[test]
    fn only_a_setting_raises_the_limits_of_http() {
        let set = plan(2_048, 1);
        let default = MemoryPlan {
            origin: MemoryOrigin::Machine,
            ..set
        };
        assert_eq!(set.http_budget().connections(false), 10_922);
        assert_eq!(default.http_budget().connections(false), 3_072);
    }

    /// `docs/operate/operations.md` says: 400 MiB, plus 450 for each million objects.
    #[test]
    fn the_advice_agrees_with_the_manual() {
        const OBJECT_BYTES: usize = 400;
        for millions in [1, 2, 4, 10] {
            let advised_mb = plan(BASE_MB, 1).memory_mb_for(millions * 1_000_000 * OBJECT_BYTES);
            let documented_mb = 400 + millions * 450;
            let difference_mb = advised_mb.abs_diff(documented_mb);
            assert!(difference_mb <= 64, "{millions}: {advised_mb}");
        }
    }
}
