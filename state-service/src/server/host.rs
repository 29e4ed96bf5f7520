//! What all services have in common, whether they vote or not: they answer requests from the start on, wait for Kafka,
//! run an instance of the engine, and hand over when they stop.

use std::{
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::Duration,
};

use anyhow::Context as _;
use common::{
    avro::{Encoder, registry::Registry},
    http::access::Access,
    kafka::topics::TopicNames,
    process::shutdown::Shutdown,
    schema::DeadLetter,
};
use streams::{
    instance::{
        self, Instance,
        identity::{self, Identity},
        query::Query,
    },
    kafka::transactional::transactional,
    store::{StoreResources, memory::MemoryPool},
    task::{self, intake::RecordLimits, lookup::SchemaLookup},
};
use tokio::{runtime::Handle, sync::watch};
use voting::agents::signatures::Keyring;

use super::{
    config::Common,
    launcher::Launcher,
    manifest::ManifestStore,
    memory::ProcessMemory,
    schema_pins, schemas, signed_commands,
    stored_rules::StoredRules,
    topics::{RequiredTopics, TopicLayout},
};
use crate::{
    api::{
        self,
        context::{ApiContext, ContextParts, ServiceStage},
        routes::Routes,
    },
    cluster::Cluster,
    health::{keys::KeyFiles, senders::SenderLog},
    metrics,
};

/// After this instance has handed over its partitions, it still answers open requests for up to this time. Other
/// instances take over within 2 s, so that these requests can be passed on.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(8);

/// A service that answers requests. `A` is what the request handlers of this kind of service use.
pub(crate) struct Host<A> {
    pub(crate) settings: Common,
    pub(crate) application_id: String,
    pub(crate) names: TopicNames,
    pub(crate) access: Access,
    pub(crate) keys: Arc<Keyring>,
    pub(crate) senders: Arc<SenderLog>,
    /// Set by [`Self::pin_schemas`]: the client of the registry, and the ids that the manifest had.
    pinned: OnceLock<(Registry, Vec<u32>)>,
    memory: ProcessMemory,
    bound: SocketAddr,
    stage: watch::Sender<ServiceStage<A>>,
    stopping: Shutdown,
    /// Cancelled to end the server.
    serving: Shutdown,
    /// Cancelled when the server has ended.
    served: Shutdown,
}

impl<A: Send + Sync + 'static> Host<A> {
    /// Starts to answer requests. `name` is the default application id. This many `processes` share the machine.
    /// `signing_keys` is the file with the keys of the agents. The service runs until `stopping`.
    ///
    /// # Errors
    /// The address is in use, or the access file is missing or has a mistake.
    pub(crate) async fn open(
        settings: Common,
        name: &'static str,
        routes: Routes<A>,
        address_header: Option<axum::http::HeaderName>,
        processes: usize,
        signing_keys: Option<PathBuf>,
        stopping: &Shutdown,
    ) -> anyhow::Result<Self> {
        // After an error, the service cancels this token itself. It is a child token, because cancelling the token of
        // the caller would also stop other services that use it.
        let stopping = stopping.child_token();
        let kafka = &settings.kafka;
        kafka.tell_overwritten(&transactional(kafka, ""));
        let metrics = common::process::metrics::recorder();
        let application_id = settings.application.application_id.as_deref();
        let application_id = application_id.unwrap_or(name).to_owned();
        metrics::define(&metrics, name, &application_id);
        let access = Access::for_listener(&settings.access, settings.listen)?;
        let files = KeyFiles {
            access: access.clone(),
            path: signing_keys,
            application_id: application_id.clone(),
        };
        let (keys, reload_keys) = files.read()?;
        let listener = common::http::server::listen(settings.listen)
            .await
            .with_context(|| format!("cannot listen on {}", settings.listen))?;
        let bound = listener.local_addr()?;
        let (stage, context) =
            watch::channel(ServiceStage::Starting("waiting for Kafka".to_owned()));
        let senders = Arc::<SenderLog>::default();
        let memory = ProcessMemory::of(&settings, processes);
        let context = ApiContext::new(ContextParts {
            stage: context,
            metrics,
            access: access.clone(),
            budget: Arc::clone(&memory.http),
            senders: Arc::clone(&senders),
            max_object_id_bytes: settings.application.max_object_id_bytes,
            address_header,
            wanted_standbys: settings.application.rules().standbys,
            stopping: stopping.clone(),
        });
        let serving = Shutdown::new();
        let server = api::serve(listener, routes, context, serving.clone());
        if settings.access.access_file.is_some() {
            tokio::spawn(serving.clone().run_until_cancelled_owned(reload_keys));
        }
        let served = Shutdown::new();
        let ends = served.clone().drop_guard();
        tokio::spawn(async move {
            server.await;
            drop(ends);
        });
        tracing::info!(address = %bound, "listening");
        Ok(Self {
            names: TopicNames::of(&application_id),
            application_id,
            settings,
            access,
            keys,
            senders,
            pinned: OnceLock::new(),
            memory,
            bound,
            stage,
            stopping,
            serving,
            served,
        })
    }

    /// Claims the id and the folder of this instance.
    ///
    /// # Errors
    /// Another process uses them, or the folder cannot be written.
    pub(crate) fn claim(&self) -> anyhow::Result<Identity> {
        let (application_id, settings) = (&self.application_id, &self.settings.application);
        let id = settings.instance_id.as_deref();
        let identity = identity::claim(&settings.state_dir, application_id, id)?;
        tracing::info!(application_id, instance = identity.instance_id, "starting");
        Ok(identity)
    }

    /// Creates missing topics and checks existing ones. Retries until the brokers answer and all permissions are
    /// granted. Only a service that votes has `rules`, and gets a topic for incidents.
    ///
    /// # Errors
    /// A topic has wrong settings, or Kafka has lost the state.
    pub(crate) async fn topics(
        &self,
        name: &str,
        rules: Option<StoredRules>,
        identity: &Identity,
    ) -> anyhow::Result<TopicLayout> {
        let settings = &self.settings;
        let wanted = RequiredTopics {
            kafka: &settings.kafka,
            application_id: &self.application_id,
            names: &self.names,
            partitions: settings.application.partitions,
            replication: settings.application.replication_factor,
            has_incidents: rules.is_some(),
        };
        let waiting = |why: &str| self.wait_for(format!("waiting for Kafka: {why}"));
        let has_token = self.access.instance_token().is_some();
        let layout = settings.kafka.patiently(
            || wanted.ensure(name, rules.as_ref(), &identity.stores, has_token),
            waiting,
        );
        let layout = layout.await?;
        self.keys.write().commands_from_ms = layout.signed_commands_from_ms;
        tracing::debug!("the topics are there");
        self.wait_for("waiting for the schema registry".to_owned());
        Ok(layout)
    }

    /// Creates the client of the schema registry. While the service starts, `/readyz` shows why the registry does not
    /// register its schemas.
    ///
    /// # Errors
    /// The settings are invalid.
    pub(crate) async fn registry(&self) -> anyhow::Result<Registry> {
        let registry = schemas::client(&self.settings.registry).await?;
        let (stage, mut trouble) = (self.stage.clone(), registry.trouble());
        tokio::spawn(async move {
            while trouble.changed().await.is_ok() {
                let why = trouble.borrow_and_update().clone();
                stage.send_if_modified(|stage| {
                    let is_starting = matches!(stage, ServiceStage::Starting(_));
                    if is_starting {
                        let shown = format!("waiting for the schema registry: {why}");
                        *stage = ServiceStage::Starting(shown);
                    }
                    is_starting
                });
            }
        });
        Ok(registry)
    }

    /// Gives the stored schemas to `registry`, and waits until they can be used. Call this before registering a schema.
    pub(crate) async fn pin_schemas(&self, registry: &Registry, layout: &TopicLayout) {
        registry.pin(layout.schemas.clone());
        self.pinned
            .get_or_init(|| (registry.clone(), registry.pinned_ids()));
        let waiting = |why: &str| self.wait_for(format!("waiting for the schema registry: {why}"));
        schema_pins::wait_until_usable(registry, waiting).await;
    }

    /// Shows in `/readyz` what the service waits for.
    pub(crate) fn wait_for(&self, what: String) {
        self.stage.send_replace(ServiceStage::Starting(what));
    }

    /// Starts the instance.
    ///
    /// # Errors
    /// A thread or a Kafka client cannot be started.
    pub(crate) async fn start(
        &self,
        identity: Identity,
        layout: &TopicLayout,
        registry: &Registry,
        dead_letters: Encoder<DeadLetter>,
        launcher: Launcher,
    ) -> anyhow::Result<(Instance, Arc<Cluster>)> {
        let settings = &self.settings.application;
        // This call resolves the host names of the brokers, which can take some time.
        let endpoint = tokio::task::block_in_place(|| {
            self.settings.endpoint(self.bound, self.access.has_tls())
        });
        tracing::info!(endpoint, "other instances reach this one here");
        let shares = self.memory.shares();
        let stores = match layout.tombstone_retention {
            Some(time) => StoreResources::on_disk(shares.stores).with_deletions_kept_for(time),
            None => StoreResources::on_disk(shares.stores),
        };
        let has_tls = self.access.has_tls();
        self.memory.look_after(&stores, has_tls, &self.stopping);
        let instance = instance::InstanceSettings {
            kafka: self.settings.kafka.clone(),
            application_id: self.application_id.clone(),
            partitions: layout.partitions,
            endpoint,
            rack: settings.rack.clone(),
            rules: settings.rules(),
            restart_grace: settings.restart_grace,
            shared: stores,
            workers: settings.workers,
            stuck_after: settings.stuck_after,
            commit_interval: settings.commit_interval,
            task: task::TaskSettings {
                input_topic: self.names.reports.as_str().into(),
                partitions: layout.partitions,
                limits: RecordLimits {
                    object_id_bytes: settings.max_object_id_bytes,
                    record_bytes: settings.max_record_bytes,
                },
                dead_letters,
                objects: MemoryPool::of(shares.objects),
            },
            shares,
            factory: Arc::new(|_| ()),
            lookup: SchemaLookup::new(registry.clone(), Handle::current()),
            names: self.names.clone(),
            identity,
        };
        let mut options = settings.options();
        options.adapts_to_load = !self.settings.has_commit_interval();
        options.archives = layout.archive.is_ok();
        // Start the instance on a thread for blocking work, because it first reads the topics with instances and plans.
        let start = move || launcher.start(instance, options);
        let instance = tokio::task::spawn_blocking(start).await??;
        let cluster = Cluster::new(instance.query(), self.access.clone(), self.stopping.clone());
        Ok((instance, Arc::new(cluster)))
    }

    /// From now on, answers all requests.
    pub(crate) fn started(&self, cluster: &Arc<Cluster>, app: Arc<A>) {
        let running = ServiceStage::Running(Arc::clone(cluster), app);
        self.stage.send_replace(running);
    }

    /// Waits for the start of an instance, and runs it until the service is stopped. Then commits, and hands the
    /// partitions over to other instances. `work` runs beside the instance, and never returns.
    ///
    /// # Errors
    /// The instance cannot start or continue.
    pub(crate) async fn run<W: Future<Output = ()>>(
        &self,
        starting: impl Future<Output = anyhow::Result<(Instance, Arc<Cluster>)>>,
        work: impl FnOnce(Query) -> W,
    ) -> anyhow::Result<()> {
        let Some(started) = self.stopping.run_until_cancelled(starting).await else {
            return Ok(());
        };
        let (instance, cluster) = started?;
        let mut view = instance.query().view();
        let leaves = async {
            // This fails when the instance has ended.
            drop(view.wait_for(|view| view.is_leaving).await);
        };
        let (registry, stored) = self.pinned.get().context("the schemas are not pinned")?;
        let manifests = ManifestStore {
            kafka: &self.settings.kafka,
            application_id: &self.application_id,
        };
        tokio::select! {
            () = Box::pin(schema_pins::store(registry, stored.clone(), manifests, &cluster.query)) => Ok(()),
            () = Box::pin(signed_commands::agree(&self.keys, manifests, &cluster.query)) => Ok(()),
            ambiguous = Box::pin(schema_pins::watch(registry)) => {
                self.stopping.cancel();
                instance.stop().await.and(Err(ambiguous))
            }
            () = work(instance.query()) => Ok(()),
            () = cluster.peers.watch(&cluster.client, &cluster.query, &cluster.source) => Ok(()),
            () = cluster.watch_forwarding() => Ok(()),
            () = cluster.tables.watch() => Ok(()),
            ended = instance.ended() => ended,
            () = self.stopping.cancelled() => {
                // The only instance must answer its clients itself. So finish their requests before it stops.
                if cluster.is_alone() {
                    self.close().await;
                    return instance.stop().await;
                }
                // The partitions move at once. Meanwhile, and for some time after, reads are passed on to the others.
                let accepting = tokio::time::sleep(self.settings.accept_after_stop);
                tokio::join!(instance.stop(), accepting).0
            }
            // After an error, other instances answer the clients of this one, as after a signal.
            () = leaves => {
                self.stopping.cancel();
                instance.stop().await
            }
        }
    }

    /// Ends the server, after the current requests.
    pub(crate) async fn close(&self) {
        if self.serving.is_cancelled() {
            return;
        }
        self.serving.cancel();
        // Do not let a slow client delay the end.
        let ended = tokio::time::timeout(DRAIN_TIMEOUT, self.served.cancelled()).await;
        if ended.is_err() {
            tracing::warn!("some clients were still connected");
        }
    }
}
