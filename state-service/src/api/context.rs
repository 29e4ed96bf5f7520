//! What the request handlers of a service share.

use std::{ops::Deref, sync::Arc};

use common::{
    http::{Problem, access::Access},
    process::{metrics::Metrics, shutdown::Shutdown},
};
use engine::service::Service;
use tokio::sync::watch::Receiver;

use super::scenarios::InstalledScenarios;
use crate::{
    budget::HttpBudget,
    cluster::Cluster,
    health::{AgentService, senders::SenderLog},
    intake::requests::RequestIntake,
    objects::{
        ObjectService, incidents::IncidentService, values::ValueService,
        watch::feed::TransitionFeed,
    },
};

/// How far the service has started.
pub(crate) enum ServiceStage<A> {
    /// The service is still starting. The text says what it waits for.
    Starting(String),
    /// The service has started, and answers all requests.
    Running(Arc<Cluster>, Arc<A>),
}

/// The parts of a running scenario that request handlers use.
pub(crate) struct ScenarioApp {
    pub(crate) objects: Arc<ObjectService>,
    pub(crate) intake: Arc<RequestIntake>,
    pub(crate) agents: Arc<AgentService>,
    pub(crate) incidents: Arc<IncidentService>,
    pub(crate) feed: Arc<TransitionFeed>,
    pub(crate) notifier_urls: Vec<String>,
    pub(crate) scenarios: InstalledScenarios,
}

/// The parts of a running service that does not vote.
pub(crate) struct ValueApp<S: Service> {
    pub(crate) values: Arc<ValueService<S>>,
    pub(crate) feed: Arc<TransitionFeed>,
}

/// What all request handlers of a service share. `A` has the parts that only this kind of service has. All parts are
/// behind one `Arc`, because each request clones the context several times.
pub(crate) struct ApiContext<A>(Arc<ContextParts<A>>);

/// The content of a [`ApiContext`].
pub(crate) struct ContextParts<A> {
    pub(crate) stage: Receiver<ServiceStage<A>>,
    pub(crate) metrics: Metrics,
    pub(crate) access: Access,
    pub(crate) budget: Arc<HttpBudget>,
    pub(crate) senders: Arc<SenderLog>,
    pub(crate) max_object_id_bytes: usize,
    /// See `--address-header`.
    pub(crate) address_header: Option<axum::http::HeaderName>,
    pub(crate) wanted_standbys: usize,
    /// Cancelled when this instance begins to stop.
    pub(crate) stopping: Shutdown,
}

impl<A> Clone for ApiContext<A> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<A> Deref for ApiContext<A> {
    type Target = ContextParts<A>;

    fn deref(&self) -> &ContextParts<A> {
        &self.0
    }
}

impl<A> ApiContext<A> {
    pub(crate) fn new(parts: ContextParts<A>) -> Self {
        Self(Arc::new(parts))
    }

    /// The running service. While it is starting, an error that says what it waits for.
    pub(crate) fn app(&self) -> Result<Arc<A>, Problem> {
        self.running().map(|(_, app)| app)
    }

    /// The cluster that the running service belongs to. While it is starting, an error that says what it waits for.
    pub(crate) fn cluster(&self) -> Result<Arc<Cluster>, Problem> {
        self.running().map(|(cluster, _)| cluster)
    }

    /// Waits until other instances must answer the clients of this one.
    pub(super) async fn hands_over(&self) {
        self.stopping.cancelled().await;
        match self.cluster() {
            Ok(cluster) => cluster.hands_over().await,
            Err(_) => std::future::pending().await,
        }
    }

    fn running(&self) -> Result<(Arc<Cluster>, Arc<A>), Problem> {
        match &*self.stage.borrow() {
            ServiceStage::Running(cluster, app) => Ok((Arc::clone(cluster), Arc::clone(app))),
            ServiceStage::Starting(why) => Err(Problem::unavailable(why.clone())),
        }
    }
}
