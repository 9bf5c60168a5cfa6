//! Starts the rounds of a garbage collector, at its interval or when the eviction job asks for one.

use std::time::Duration;

use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use crate::Service;

pub(crate) struct RoundTimer {
    interval: Duration,
    wakeups: Option<watch::Receiver<()>>,
}

impl RoundTimer {
    pub(crate) fn new(service: &Service) -> Self {
        Self {
            interval: service.scheduler.views.collections.collect_every,
            wakeups: service.scheduler.state.cache().map(|cache| cache.wake_collectors.subscribe()),
        }
    }

    pub(crate) async fn wait(&mut self) {
        match &mut self.wakeups {
            Some(wakeups) => drop(timeout(self.interval, wakeups.changed()).await),
            None => sleep(self.interval).await,
        }
    }
}
