//! Asks the state service for the present rates of alarms. States have only the rates at their last transition.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use anyhow::Result;
use common::{
    http::access::Access,
    schema::{Evidence, number::join_rate},
};
use serde::Deserialize;
use tokio::{runtime::Handle, time::timeout};

use super::service::ServiceClient;
use crate::{
    config::Config,
    policy::{incident::worst, notice::Notice},
    routing::Level,
};

/// Rates from a state or from the API are cached for this time, in ms. A failed request is not retried earlier.
const MAX_AGE_MS: u64 = 10_000;
/// All notices wait for the answer, but at most for this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// A page of `GET /v1/alarms`.
#[derive(Deserialize)]
struct AlarmsPage {
    objects: Vec<AlarmRate>,
    next: Option<String>,
}

#[derive(Deserialize)]
struct AlarmRate {
    object_id: String,
    rate: Option<i64>,
    kind: Option<String>,
    peak_rate: Option<i64>,
    exact_rate: Option<f64>,
    exact_peak_rate: Option<f64>,
}

/// The present rates, as far as the state service tells them.
pub(super) struct LiveRates<'a> {
    config: &'a Config,
    access: &'a Access,
    asked: Option<Instant>,
    alarms: HashMap<String, AlarmRate>,
}

impl<'a> LiveRates<'a> {
    pub(super) fn new(config: &'a Config, access: &'a Access) -> Self {
        Self {
            config,
            access,
            asked: None,
            alarms: HashMap::new(),
        }
    }

    /// Adds the present rates to the open incidents of `notice`, unless all their states are new. Blocks.
    pub(super) fn complete(&mut self, notice: &mut Notice) {
        let mut open = Vec::from_iter(notice.items.iter_mut());
        open.retain(|item| item.level() != Level::Normal && item.is_object());
        if open
            .iter()
            .all(|item| notice.at_ms.abs_diff(item.state.since_ms) < MAX_AGE_MS)
        {
            return;
        }
        if self
            .asked
            .is_none_or(|at| at.elapsed() > Duration::from_millis(MAX_AGE_MS))
        {
            let asking = async { timeout(REQUEST_TIMEOUT, self.ask()).await? };
            self.alarms = Handle::current().block_on(asking).unwrap_or_else(|error| {
                tracing::warn!("a message lacks the present rates, see --service-url: {error:#}");
                HashMap::new()
            });
            self.asked = Some(Instant::now());
        }
        for item in open {
            if let Some(alarm) = self.alarms.get(&item.state.object_id) {
                let rate = join_rate(alarm.rate, alarm.exact_rate);
                let peak_rate = join_rate(alarm.peak_rate, alarm.exact_peak_rate);
                item.present = rate.and(evidence_of(rate, alarm.kind.clone()));
                item.evidence = worst(evidence_of(peak_rate, None), item.evidence.as_ref());
            }
        }
    }

    async fn ask(&self) -> Result<HashMap<String, AlarmRate>> {
        let mut alarms = HashMap::new();
        let mut after = None::<String>;
        let client = ServiceClient::new(self.config, self.access)?;
        loop {
            let page: AlarmsPage = client
                .get("/v1/alarms?partial=true", after.as_deref())
                .await?;
            alarms.extend(page.objects.into_iter().map(|a| (a.object_id.clone(), a)));
            after = page.next;
            if after.is_none() {
                return Ok(alarms);
            }
        }
    }
}

fn evidence_of(rate: Option<f64>, kind: Option<String>) -> Option<Evidence> {
    worst(None, Some(&Evidence::new(kind, rate)))
}

#[cfg(test)]
mod tests;
