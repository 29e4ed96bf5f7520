//! Calls the URL of a dead man's switch, which raises an alarm when the calls stop.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use ::metrics::counter;
use tokio::task::JoinSet;
use url::Url;

use crate::{delivery::Dispatcher, metrics};

pub(super) struct Heartbeat {
    /// A secret.
    url: Url,
    interval: Duration,
    dispatcher: Arc<Dispatcher>,
    called: Option<Instant>,
    /// At most one request. It runs in a task, so that a slow server delays no probe.
    request: JoinSet<()>,
}

impl Heartbeat {
    pub(super) fn new(url: Url, interval: Duration, dispatcher: Arc<Dispatcher>) -> Self {
        Self {
            url,
            interval,
            dispatcher,
            called: None,
            request: JoinSet::new(),
        }
    }

    /// Starts a request, if one is due.
    pub(super) fn beat(&mut self) {
        self.request.try_join_next();
        if !self.request.is_empty() || self.called.is_some_and(|at| at.elapsed() < self.interval) {
            return;
        }
        self.called = Some(Instant::now());
        let (dispatcher, url) = (Arc::clone(&self.dispatcher), self.url.clone());
        self.request.spawn(async move {
            let outcome = match dispatcher.ping(&url).await {
                Ok(()) => "accepted",
                Err(error) => {
                    tracing::warn!("the heartbeat has failed: {error:#}");
                    "failed"
                }
            };
            counter!(metrics::HEARTBEATS, "outcome" => outcome).increment(1);
        });
    }
}
