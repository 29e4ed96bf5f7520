//! Asks the state services of the other applications for their open incidents.
//!
//! The other leader loops of this process cannot be asked instead, because another notifier may be the active one for them.

use std::time::{Duration, Instant};

use anyhow::Result;
use common::http::access::Access;
use futures_util::future::join_all;
use serde::Deserialize;
use tokio::{runtime::Handle, time::timeout};

use super::service::ServiceClient;
use crate::{
    config::Config,
    policy::{
        notice::Notice,
        related::{IncidentsByHost, RelatedIncident},
    },
    routing::{contact::RecipientKind, page_of, routes::Routes},
};

/// All notices wait for the answers, but at most for this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Answers are cached for this time, so that the recipients of one alarm cause one request.
const MAX_AGE: Duration = Duration::from_secs(1);
/// After a failed request, its service is not asked for this many times the duration of that request. So a service that
/// hangs delays few notices, while a service that has only restarted is asked again for the next notice.
const BACKOFF_FACTOR: u32 = 10;

/// The first page of `GET /v1/incidents`, which has the 1,000 newest.
#[derive(Deserialize)]
struct IncidentsPage {
    incidents: Vec<OpenIncident>,
}

#[derive(Deserialize)]
struct OpenIncident {
    object_id: String,
    verdict: String,
}

/// The open incidents of the other applications, as far as their services answer.
pub(super) struct OtherApplications<'a> {
    services: Vec<OtherService<'a>>,
    access: &'a Access,
    asked: Option<Instant>,
    incidents: IncidentsByHost,
}

struct OtherService<'a> {
    config: &'a Config,
    /// Replaced after a failure, because the token or the certificates may have changed.
    client: Option<ServiceClient>,
    retry_at: Option<Instant>,
}

impl<'a> OtherApplications<'a> {
    pub(super) fn new(configs: &'a [Config], access: &'a Access) -> Self {
        Self {
            services: configs
                .iter()
                .map(|config| OtherService {
                    config,
                    client: None,
                    retry_at: None,
                })
                .collect(),
            access,
            asked: None,
            incidents: IncidentsByHost::default(),
        }
    }

    /// Adds the related incidents to a mail or a chat message. `routes` are those of all applications. Blocks.
    pub(super) fn complete(&mut self, notice: &mut Notice, to: &str, routes: &Routes) {
        if self.services.is_empty()
            || !matches!(routes.kind(to), RecipientKind::Person | RecipientKind::Chat)
        {
            return;
        }
        if self.asked.is_none_or(|at| at.elapsed() > MAX_AGE) {
            let asking = self
                .services
                .iter_mut()
                .map(|service| service.incidents(self.access));
            let answers = Handle::current().block_on(join_all(asking));
            self.incidents = IncidentsByHost::new(answers.into_iter().flatten());
            self.asked = Some(Instant::now());
        }
        notice.related = self.incidents.related_to(notice, to, routes);
    }
}

impl OtherService<'_> {
    async fn incidents(&mut self, access: &Access) -> Vec<RelatedIncident> {
        let start = Instant::now();
        if self.retry_at.is_some_and(|at| start < at) {
            return Vec::new();
        }
        self.ask(access).await.unwrap_or_else(|error| {
            let id = &self.config.application_id;
            tracing::warn!("a message lacks the open incidents of {id}: {error:#}");
            self.client = None;
            self.retry_at = Some(Instant::now() + BACKOFF_FACTOR * start.elapsed());
            Vec::new()
        })
    }

    async fn ask(&mut self, access: &Access) -> Result<Vec<RelatedIncident>> {
        let config = self.config;
        let client = match &mut self.client {
            Some(client) => &*client,
            none => none.insert(ServiceClient::new(config, access)?),
        };
        let answer = timeout(
            REQUEST_TIMEOUT,
            client.get("/v1/incidents?status=open", None),
        )
        .await?;
        let page: IncidentsPage = answer?;
        let related = page.incidents.into_iter().map(|open| RelatedIncident {
            application_id: config.application_id.clone(),
            url: config
                .page_url()
                .map(|base| page_of(&base, &open.object_id)),
            object_id: open.object_id,
            verdict: open.verdict,
        });
        Ok(related.collect())
    }
}

#[cfg(test)]
mod tests;
