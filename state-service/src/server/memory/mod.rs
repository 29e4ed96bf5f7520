//! The memory of the process: how much it may use, who gets it, and when the state needs more.

use std::{sync::Arc, time::Duration};

use common::{http::server::open_connections, process::shutdown::Shutdown};
use streams::store::{StoreResources, memory::MemoryShares};

use self::{
    machine::Machine,
    plan::{BASE_MB, MemoryOrigin, MemoryPlan},
};
use super::config::Common;
use crate::budget::HttpBudget;

mod machine;
mod plan;

/// Time between two looks at the reads of the stores.
const ADVICE_INTERVAL: Duration = Duration::from_secs(10);
/// Time between two looks at the memory that HTTP uses.
const LENDING_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct ProcessMemory {
    plan: MemoryPlan,
    machine: Machine,
    pub(super) http: Arc<HttpBudget>,
}

impl ProcessMemory {
    /// Decides how much memory the process may use, and logs that. This many `processes` share the machine.
    pub(super) fn of(settings: &Common, processes: usize) -> Self {
        let machine = Machine::this();
        let (memory_mb, origin) = match chosen_mb(settings) {
            Some(memory_mb) => (memory_mb, MemoryOrigin::Setting),
            None => machine.default_mb(processes),
        };
        let from = origin.describe();
        tracing::info!(memory_mb, from, "the memory budget of this instance");
        warn_if_beyond_limit(memory_mb, machine);
        let plan = MemoryPlan {
            memory_mb,
            origin,
            workers: settings.application.workers,
        };
        Self {
            plan,
            machine,
            http: Arc::new(plan.http_budget()),
        }
    }

    pub(super) fn shares(&self) -> MemoryShares {
        self.plan.shares()
    }

    /// Gives the spare memory to the `stores`, and advises more if they need it, until `stopping`.
    pub(super) fn look_after(&self, stores: &StoreResources, has_tls: bool, stopping: &Shutdown) {
        let advice = advise(self.plan, self.machine, stores.clone());
        tokio::spawn(stopping.clone().run_until_cancelled_owned(advice));
        if self.plan.memory_mb > BASE_MB {
            stores.set_spare_memory(self.plan.spare_bytes(0));
            let lending = lend(self.plan, Arc::clone(&self.http), has_tls, stores.clone());
            tokio::spawn(stopping.clone().run_until_cancelled_owned(lending));
        }
    }
}

/// The value that the user or the program has chosen. The field has [`BASE_MB`] also if nobody has.
fn chosen_mb(settings: &Common) -> Option<usize> {
    let memory_mb = settings.application.memory_mb;
    let args: Vec<_> = std::env::args_os().collect();
    let written = common::process::config::peek(&args, "memory-mb", "MEMORY_MB");
    (memory_mb != BASE_MB || written.is_some()).then_some(memory_mb)
}

/// The kernel would end the process without a log line.
fn warn_if_beyond_limit(memory_mb: usize, machine: Machine) {
    if let Some(remedy) = machine.remedy_for_low_limit(memory_mb) {
        tracing::warn!(
            limit_mb = machine.limit_mb(),
            memory_mb,
            "this container or machine has too little memory, so the kernel may kill the process under load: {remedy}"
        );
    }
}

/// Lets rows use the memory that HTTP does not use at the moment. Never returns.
async fn lend(plan: MemoryPlan, http: Arc<HttpBudget>, has_tls: bool, stores: StoreResources) {
    loop {
        tokio::time::sleep(LENDING_INTERVAL).await;
        let http_bytes = http.used_bytes(open_connections(), has_tls);
        stores.set_spare_memory(plan.spare_bytes(http_bytes));
    }
}

/// Returns once it has said which `--memory-mb` would hold the state, because most lookups of the `stores` go to disk.
async fn advise(plan: MemoryPlan, machine: Machine, stores: StoreResources) {
    loop {
        tokio::time::sleep(ADVICE_INTERVAL).await;
        let needed = stores.take_needed_bytes();
        let needed = needed.map(|bytes| plan.memory_mb_for(bytes));
        if let Some(needed_mb) = needed.filter(|needed_mb| *needed_mb > plan.memory_mb) {
            let advice = machine.advice_for_large_state(needed_mb);
            return tracing::warn!(
                memory_mb = plan.memory_mb,
                "most objects are read from disk, which costs CPU time: {advice}",
            );
        }
    }
}
