//! Asks the state service for the present votes and findings. A state has only those at its last transition, and further agents often
//! agree a moment later.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use anyhow::Result;
use common::{http::access::Access, schema::ObjectState};
use futures_util::future::try_join_all;
use tokio::{runtime::Handle, time::timeout};

use super::{comparison, service::ServiceClient};
use crate::{config::Config, policy::notice::Notice};

/// All notices that are written together wait for the responses, but at most for this time in all.
const MAX_WAIT: Duration = Duration::from_secs(2);
/// After a failed request, the service is not asked for this many times the duration of that request.
const BACKOFF_FACTOR: u32 = 10;
/// Maximum number of objects of one notice that are asked for. A mail describes only the first ones.
const MAX_OBJECTS: usize = 20;

/// The present states of objects, as far as the state service responds.
pub(super) struct LiveVotes<'a> {
    config: &'a Config,
    access: &'a Access,
    /// Replaced after a failure, because the token or the certificates may have changed.
    client: Option<ServiceClient>,
    retry_at: Option<Instant>,
    batch: Batch,
}

/// What was asked for the notices that are written at one time.
#[derive(Default)]
struct Batch {
    /// In ms since 1970.
    at_ms: i64,
    waited: Duration,
    /// `None` for an object that the service does not know.
    objects: HashMap<String, Option<ObjectState>>,
}

impl<'a> LiveVotes<'a> {
    pub(super) fn new(config: &'a Config, access: &'a Access) -> Self {
        Self {
            config,
            access,
            client: None,
            retry_at: None,
            batch: Batch::default(),
        }
    }

    /// Gives the objects of `notice` their present votes. A reminder shows none. Blocks.
    pub(super) fn complete(&mut self, notice: &mut Notice) {
        if notice.is_reminder {
            return;
        }
        if self.batch.at_ms != notice.at_ms {
            self.batch = Batch {
                at_ms: notice.at_ms,
                ..Batch::default()
            };
        }
        let objects = notice.items.iter().filter(|item| item.is_object());
        let ids = objects.take(MAX_OBJECTS).map(|item| &item.state.object_id);
        let unknown = ids.filter(|id| !self.batch.objects.contains_key(*id));
        self.read(unknown.cloned().collect());
        notice.count_votes(|id| self.batch.objects.get(id)?.as_ref());
    }

    fn read(&mut self, ids: Vec<String>) {
        let start = Instant::now();
        let time_left = MAX_WAIT.saturating_sub(self.batch.waited);
        if ids.is_empty() || time_left.is_zero() || self.retry_at.is_some_and(|at| start < at) {
            return;
        }
        let asking = async { timeout(time_left, self.ask(ids)).await? };
        if let Err(error) = Handle::current().block_on(asking) {
            tracing::warn!("a message has earlier votes, see --service-url: {error:#}");
            self.client = None;
            self.retry_at = Some(Instant::now() + BACKOFF_FACTOR * start.elapsed());
        }
        self.batch.waited += start.elapsed();
    }

    async fn ask(&mut self, ids: Vec<String>) -> Result<()> {
        let client = match &mut self.client {
            Some(client) => &*client,
            none => none.insert(ServiceClient::new(self.config, self.access)?),
        };
        let objects = ids.into_iter().map(|id| comparison::state(client, id));
        self.batch.objects.extend(try_join_all(objects).await?);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
