//! Starts the engine for a caller that does not know the type of the processors.

use streams::{
    instance::{Instance, InstanceOptions, InstanceSettings},
    task::hooks::TaskProcessor,
    worker::ProcessorFactory,
};

type Start = dyn FnOnce(InstanceSettings<()>, InstanceOptions) -> anyhow::Result<Instance> + Send;

pub(crate) struct Launcher(Box<Start>);

impl Launcher {
    /// `factory` creates the processor of a partition.
    pub(crate) fn new<P: TaskProcessor>(factory: ProcessorFactory<P>) -> Self {
        Self(Box::new(|settings, options| {
            Instance::start(with_factory(settings, factory), options)
        }))
    }

    /// See [`InstanceOptions::awaits_copies`].
    pub(super) fn awaiting_copies(self, awaits_copies: bool) -> Self {
        Self(Box::new(move |settings, mut options| {
            options.awaits_copies = awaits_copies;
            self.start(settings, options)
        }))
    }

    /// Blocks. The factory in `settings` is not used.
    pub(super) fn start(
        self,
        settings: InstanceSettings<()>,
        options: InstanceOptions,
    ) -> anyhow::Result<Instance> {
        self.0(settings, options)
    }
}

fn with_factory<P>(
    settings: InstanceSettings<()>,
    factory: ProcessorFactory<P>,
) -> InstanceSettings<P> {
    InstanceSettings {
        kafka: settings.kafka,
        application_id: settings.application_id,
        names: settings.names,
        partitions: settings.partitions,
        identity: settings.identity,
        endpoint: settings.endpoint,
        rack: settings.rack,
        rules: settings.rules,
        restart_grace: settings.restart_grace,
        shared: settings.shared,
        shares: settings.shares,
        workers: settings.workers,
        stuck_after: settings.stuck_after,
        commit_interval: settings.commit_interval,
        task: settings.task,
        lookup: settings.lookup,
        factory,
    }
}
