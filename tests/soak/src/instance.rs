//! An instance of the service with its own disk and its own connections, so that the soak can break each of them.

use ::faults::{Disk, KafkaProxy};
use anyhow::Result;
use e2e::{Api, Service};
use parking_lot::Mutex;

use crate::now_ms;
use crate::world::World;

/// An instance of the service. This value also exists while the process of the instance is stopped.
pub struct Instance {
    /// Name of the instance, which is also its instance id.
    pub name: String,
    /// The proxy through which the instance reaches the brokers.
    pub proxy: KafkaProxy,
    /// The disk with the state of the instance.
    pub disk: Disk,
    /// The process of the instance. A fault that stops or restarts it holds the lock.
    pub service: tokio::sync::Mutex<Service>,
    api: Mutex<Option<Api>>,
}

impl Instance {
    /// Starts an instance with an empty disk. It is not ready yet when this returns.
    ///
    /// # Errors
    /// The program cannot be started.
    pub async fn start(world: &World, name: &str, number: usize) -> Result<Self> {
        let proxy = KafkaProxy::start(world.app.bootstrap()).await?;
        let disk = Disk::under(&world.app.state_dir(name))?;
        // Half of the instances have two workers. Each worker has its own transactional id, and a takeover must fence
        // all of them.
        let workers = (1 + number % 2).to_string();
        let mut flags: Vec<(&str, &str)> = world
            .flags
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()))
            .collect();
        flags.extend([
            ("bootstrap-servers", proxy.bootstrap()),
            ("workers", workers.as_str()),
        ]);
        let earlier = world
            .earlier
            .as_ref()
            .filter(|_| world.instances.is_empty());
        let program = earlier.map_or("state-service".into(), |path| path.to_string_lossy());
        let service = world
            .app
            .start(&program, name, &flags, &disk.environment())?;
        Ok(Self {
            name: name.to_owned(),
            proxy,
            disk,
            service: tokio::sync::Mutex::new(service),
            api: Mutex::default(),
        })
    }

    /// The REST API of the instance; `None` while it is broken.
    pub fn api(&self) -> Option<Api> {
        self.api.lock().clone()
    }

    /// Marks the instance as broken. The soak then sends it no requests.
    pub fn hide(&self) {
        *self.api.lock() = None;
    }

    /// Waits until the instance is ready, and then marks it as usable again.
    ///
    /// # Errors
    /// The instance is not ready in time, although all brokers were running.
    pub async fn show(&self, world: &World, service: &Service) -> Result<()> {
        loop {
            let from_ms = now_ms();
            match service.ready().await {
                Ok(()) => break,
                Err(_) if world.brokers_were_away(from_ms) => {}
                Err(error) => return Err(error),
            }
        }
        *self.api.lock() = Some(service.api().await?);
        Ok(())
    }
}
