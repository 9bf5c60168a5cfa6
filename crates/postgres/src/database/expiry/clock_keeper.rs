//! Keeps the saved time close to the store clock (`store_clock.rs`).

use std::{sync::Arc, time::Duration};

use kvstore_storage::{StoreError, StoreState, job_health};
use kvstore_types::Timestamp;
use tokio::time::{sleep, timeout};

use super::clock_monitor::ClockMonitor;
use crate::database::{
    limits::{CLOCK_SAVE_MS, CLOCK_SAVE_WHILE_AHEAD_MS},
    rows::{self, CLOCK_MICROS},
    table::TableContext,
};

const INTERVAL: Duration = Duration::from_millis(CLOCK_SAVE_MS);

pub(crate) struct ClockKeeper {
    context: Arc<TableContext>,
    monitor: ClockMonitor,
}

impl ClockKeeper {
    pub(crate) fn new(context: &Arc<TableContext>) -> Self {
        Self { context: Arc::clone(context), monitor: ClockMonitor::default() }
    }

    pub(crate) async fn run(mut self) {
        let context = Arc::clone(&self.context);

        // Starting together with the other jobs would open one more connection.
        let mut write_time = timeout(INTERVAL / 2, context.clock.unsaved_write()).await.ok();
        loop {
            // With routing, no sweeper does this for the coordinator.
            context.main_pool.trim();

            let result = self.save(write_time).await;
            if result.is_ok() || context.main_pool.availability().state() == StoreState::Ready {
                job_health::record("save the time of the store clock", &result);
            }

            write_time = match result {
                Ok(Some(pause)) => timeout(pause, context.clock.unsaved_write()).await.ok(),
                Ok(None) | Err(_) => {
                    sleep(INTERVAL).await;
                    None
                }
            };
        }
    }

    /// Returns the time until the next save is due, or `None` if the database is read-only.
    async fn save(
        &mut self,
        write_time: Option<Timestamp>,
    ) -> Result<Option<Duration>, StoreError> {
        let TableContext { main_pool, clock, saved_time, .. } = &*self.context;
        if let Some(time) = write_time {
            saved_time.advance(time).await?;
        }

        let row = clock.query(main_pool).await?;
        let now = clock.read(&row, CLOCK_MICROS)?;
        let source_time = clock.source_time(rows::column(&row, CLOCK_MICROS)?);
        self.monitor.observe(source_time.as_micros(), now.saved);
        if main_pool.availability().is_read_only() {
            return Ok(None);
        }

        // While the store clock is ahead, the nodes agree on it only through the saved time.
        let is_ahead = now.at > source_time;
        let interval =
            if is_ahead { Duration::from_millis(CLOCK_SAVE_WHILE_AHEAD_MS) } else { INTERVAL };

        // Another node may have just saved the time.
        let unsaved = now.at.as_micros().saturating_sub(now.saved.as_micros());
        let unsaved = Duration::from_micros(unsaved.unsigned_abs());
        if unsaved < interval / 2 {
            return Ok(Some(interval.saturating_sub(unsaved)));
        }
        saved_time.advance(now.at).await?;
        Ok(Some(interval))
    }
}
