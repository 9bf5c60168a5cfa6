//! Executes the commands that have arrived on a connection, one *run* after another. A run is a
//! group of consecutive commands that are admitted and executed together.
//!
//! Each run goes through `admission.rs`, `dispatch.rs` and usually `execute.rs`.

use std::{io, time::Instant};

use crate::{
    connection::{
        blocking::BlockingCall, request::RespRequest, runs::CommandRun, slow_runs,
        state::RespConnection,
    },
    data::databases::DatabaseNumber,
};

impl RespConnection<'_> {
    pub(crate) async fn execute_pipeline(
        &mut self,
        mut requests: &[RespRequest<'_>],
    ) -> io::Result<()> {
        while let Some(first) = requests.first()
            && !self.is_closing
        {
            // After an `UNSUBSCRIBE`, a barrier holds replies back until the messages that were
            // published earlier have been sent. This command's reply must not overtake those
            // replies.
            if self.must_wait_for_barriers(first) {
                Box::pin(self.wait_for_barriers()).await?;
            }

            let started = Instant::now();
            let database = self.client.database;
            self.client.activity.start_command(first.name(), started);
            let run = if self.registration.is_some() {
                Box::pin(self.execute_tracked_run(first, requests)).await?
            } else {
                self.execute_run(first, requests).await?
            };

            let (executed, remaining) =
                requests.split_at_checked(run.len).unwrap_or((requests, &[]));
            self.record_run(&run, executed, started, database);
            if self.registration.is_some() || self.client.tracking.is_some() {
                Box::pin(self.update_tracking(executed)).await?;
            }

            self.is_closing |= self.client.closes_after_reply;
            requests = remaining;
        }
        Ok(())
    }

    /// Updates `CLIENT LIST`, the metrics and the slow log after a run that started in `database`.
    #[inline]
    fn record_run(
        &self,
        run: &CommandRun,
        executed: &[RespRequest<'_>],
        started: Instant,
        database: DatabaseNumber,
    ) {
        let Some((first, others)) = executed.split_first() else { return };
        if let Some(last) = others.last() {
            self.client.activity.start_command(last.name(), started);
        }

        // The time that a client chooses to wait is not latency.
        if BlockingCall::parse(first).is_some() {
            return;
        }

        let elapsed = started.elapsed();
        // The whole run counts as its first command that uses the store, or else as its first
        // command. Both values are indexes in the command table.
        let timed_index = run.first_use_of_store.unwrap_or(first.table_index);
        self.node.metrics.record_duration(timed_index, elapsed);
        self.node.service.log_if_slow(elapsed, || {
            slow_runs::describe("redis", executed, &self.client, database)
        });
    }
}
