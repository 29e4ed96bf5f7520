//! An instance of the service with its own disk and its own connections, so that the soak can break each of them.

use ::faults::{Disk, KafkaProxy};
use anyhow::Result;
use e2e::{Api, Service};
use parking_lot::Mutex;

use crate::now_ms;
use crate::world::World;

const PROGRAM: &str = "state-service";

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
        let program = earlier.map_or(PROGRAM.into(), |path| path.to_string_lossy());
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

    /// Replaces the program of an earlier release with the current one.
    ///
    /// # Errors
    /// The instance does not end, or does not become ready.
    pub async fn upgrade(&self, world: &World) -> Result<()> {
        let mut service = self.service.lock().await;
        if service.program() != PROGRAM {
            self.hide();
            service.replace_with(PROGRAM).await?;
        }
        self.show(world, &mut service).await
    }

    /// Waits until the instance is ready, and then marks it as usable again. An instance of an earlier release is upgraded if it asks
    /// for that, which it does if it has been away for too long.
    ///
    /// # Errors
    /// The instance is not ready in time, although all brokers were running.
    pub async fn show(&self, world: &World, service: &mut Service) -> Result<()> {
        if service.program() != PROGRAM && asks_for_upgrade(service).await {
            println!("{} was away for too long, and is upgraded", self.name);
            service.replace_with(PROGRAM).await?;
        }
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

/// Waits until the service is ready, or says that its release is too old.
async fn asks_for_upgrade(service: &Service) -> bool {
    let look = async || {
        let response = reqwest::get(format!("{}/readyz", service.url().await?)).await?;
        let is_ready = response.status().is_success();
        let asks = response.text().await?.contains("upgrade it");
        anyhow::ensure!(is_ready || asks, "not ready");
        Ok(asks)
    };
    let asks = e2e::eventually("the instance has read the plan", e2e::TIMEOUT, look).await;
    asks.unwrap_or(false)
}
