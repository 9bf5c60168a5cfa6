//! A background thread that deletes expired entries, keeps the store clock in step with the system
//! clock, and publishes the engine's gauges.
//!
//! The sweeper finds expired entries in order of expiry and submits their deletion to the
//! committer, so the deletions are logged and ordered like any other write. Each pass deletes up to
//! twice as many entries as were written since the previous pass, which lets the sweeper keep up
//! with any write rate. After each pass it sleeps for as long as the pass took, so that client
//! writes get at least half of the committer's time.
//!
//! After a large forward jump, the system clock is on *probation* (`clock_discipline.rs`). Entries
//! that expired only because of the jump are kept during that time, in case the clock is set back.

use std::{
    sync::{
        Arc, Weak,
        mpsc::{RecvTimeoutError, SyncSender, sync_channel},
    },
    time::{Duration, Instant},
};

use kvstore_storage::{EngineError, limits::RECLAIM_ITEMS_MAX, metrics};
use parking_lot::Mutex;

use crate::{
    commit::{
        committer::{Committer, CommitterTask},
        queue::EnqueueError,
    },
    engine::{Engine, ExpiredEntry, ReclaimCounts},
    expiry::{clock_discipline::ClockDiscipline, store_clock::StoreClock},
    limits::{RECLAIM_ITEMS_PER_WRITTEN, RECLAIM_PASS_ITEMS_MIN},
    util::stop_signal::{StopSignal, StoppableThread},
};

/// How often the search restarts from the oldest entry. A restart finds entries that were skipped
/// while the clock was on probation, and restored entries that had already expired.
const RESTART_INTERVAL: Duration = Duration::from_secs(60);
/// How often the sweeper checks for shutdown while it waits for the committer.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Starts the thread. If `interval` is `None`, no thread is started and nothing is reclaimed.
pub(crate) fn start<E: Engine>(
    engine: &Arc<E>,
    committer: &Arc<Committer>,
    time: &Arc<StoreClock>,
    discipline: Option<ClockDiscipline>,
    interval: Option<Duration>,
) -> std::io::Result<StoppableThread> {
    let signal = Arc::new(StopSignal::default());
    let Some(interval) = interval else {
        return Ok(StoppableThread { signal, thread: Mutex::new(None) });
    };

    let sweeper = SweeperThread::new(engine, committer, time, discipline, Arc::clone(&signal));
    let thread = std::thread::Builder::new()
        .name("expiry-sweeper".into())
        .spawn(move || sweeper.run(interval))?;
    Ok(StoppableThread { signal, thread: Mutex::new(Some(thread)) })
}

/// The state owned by the sweeper thread.
struct SweeperThread<E> {
    engine: Weak<E>,
    committer: Weak<Committer>,
    time: Arc<StoreClock>,
    signal: Arc<StopSignal>,
    discipline: Option<ClockDiscipline>,
    /// The last expired entry that the search has seen.
    last: Option<ExpiredEntry>,
    restarted_at: Instant,
}

impl<E: Engine> SweeperThread<E> {
    fn new(
        engine: &Arc<E>,
        committer: &Arc<Committer>,
        time: &Arc<StoreClock>,
        discipline: Option<ClockDiscipline>,
        signal: Arc<StopSignal>,
    ) -> Self {
        Self {
            engine: Arc::downgrade(engine),
            committer: Arc::downgrade(committer),
            time: Arc::clone(time),
            signal,
            discipline,
            last: None,
            restarted_at: Instant::now(),
        }
    }

    fn run(mut self, interval: Duration) {
        while self.signal.wait(interval) {
            let is_store_open = self.run_maintenance(interval).is_some();
            if !is_store_open {
                return;
            }
        }
    }

    /// Runs maintenance until no expired entries are left. Returns `None` if the store has been
    /// dropped or is shutting down.
    fn run_maintenance(&mut self, interval: Duration) -> Option<()> {
        let mut maintained_at = None::<Instant>;
        loop {
            // A long backlog of expired entries must not delay the periodic work.
            if maintained_at.is_none_or(|time| time.elapsed() >= interval) {
                maintained_at = Some(Instant::now());
                self.maintain_engine()?;
                self.adjust_clock()?;
            }

            let started = Instant::now();
            let progress = self.reclaim()?;
            kvstore_storage::job_health::record("reclaim expired entries", &progress);
            if !matches!(progress, Ok(SweepProgress::More)) {
                return Some(());
            }

            // Sleep for as long as the pass took, to leave the committer to client writes.
            self.pause(started.elapsed())?;
        }
    }

    /// Maintains the disk and publishes the engine's gauges. Returns `None` if the store has been
    /// dropped or must stop.
    fn maintain_engine(&self) -> Option<()> {
        let engine = self.engine.upgrade()?;

        if let Err(error) = engine.maintain_disk() {
            // Submit a task that only returns the error, which makes the committer stop the store.
            // If the queue is full, the next check tries again.
            let submitted = self.committer.upgrade()?.submit_task(Box::new(|| Err(error)));
            if submitted.is_ok() {
                return None;
            }
        }

        metrics::publish(engine.stats());
        Some(())
    }

    /// Runs one pass that deletes a bounded number of expired entries. Returns `None` if the store
    /// has been dropped or is shutting down.
    fn reclaim(&mut self) -> Option<Result<SweepProgress, EngineError>> {
        let engine = self.engine.upgrade()?;
        let committer = self.committer.upgrade()?;
        self.restart_search_if_due();

        let now = self.time.now();
        let limit =
            (committer.take_written() * RECLAIM_ITEMS_PER_WRITTEN).max(RECLAIM_PASS_ITEMS_MIN);
        let mut expired = match engine.expired_entries(self.last.as_ref(), now, limit) {
            Ok(expired) => expired,
            Err(error) => return Some(Err(error)),
        };
        let is_search_finished = expired.is_empty();
        if let Some(last) = expired.last() {
            self.last = Some(last.clone());
        }

        // During probation, keep the entries that may not have really expired. `confirmed` is the
        // latest time that is known to have passed, and decides which idempotency records expire.
        let mut confirmed = now;
        if let Some(discipline) = &self.discipline {
            expired.retain(|entry| discipline.may_remove(entry));
            confirmed = discipline.confirmed(now);
        }

        let time = Arc::clone(&self.time);
        let reclaimed = self.run_on_committer(&committer, move || {
            let reclaimed = engine.reclaim(&expired, confirmed, now)?;
            time.advance_to(engine.position().stamp);
            Ok(reclaimed)
        })?;
        let ReclaimCounts { entries, idempotency_records } = match reclaimed {
            Ok(counts) => counts,
            Err(error) => return Some(Err(error)),
        };

        metrics::record_reclaimed(entries);
        // `Engine::reclaim` finds the expired idempotency records itself. If it has deleted as many
        // as one call allows, more of them may remain.
        let may_have_more_records = idempotency_records >= RECLAIM_ITEMS_MAX;
        let is_finished = is_search_finished && !may_have_more_records;
        Some(Ok(if is_finished { SweepProgress::Finished } else { SweepProgress::More }))
    }

    fn restart_search_if_due(&mut self) {
        if self.restarted_at.elapsed() >= RESTART_INTERVAL {
            self.last = None;
            self.restarted_at = Instant::now();
        }
    }

    /// Corrects the store clock and persists the clock state for the next startup. Returns `None`
    /// if the store has been dropped or is shutting down.
    fn adjust_clock(&mut self) -> Option<()> {
        let Some(discipline) = &mut self.discipline else { return Some(()) };
        let Some(step) = discipline.check() else { return Some(()) };

        let discipline = discipline.clone();
        let engine = self.engine.upgrade()?;
        let committer = self.committer.upgrade()?;
        let time = Arc::clone(&self.time);
        let taken =
            self.run_on_committer(&committer, move || time.take_step(&*engine, &discipline, step))?;
        match taken {
            Ok(next) => self.discipline = Some(next),
            // The next check repeats the step, and health reports why the store cannot write.
            Err(error) => tracing::debug!(%error, "could not persist the clock state"),
        }

        // A step changes which entries may be deleted, so restart the search from the oldest entry.
        self.last = None;
        Some(())
    }

    /// Runs `action` on the committer thread between two groups and waits for the result. Returns
    /// `None` if the store is shutting down.
    fn run_on_committer<T: Send + 'static>(
        &self,
        committer: &Committer,
        action: impl Fn() -> Result<T, EngineError> + Send + Sync + 'static,
    ) -> Option<Result<T, EngineError>> {
        let action = Arc::new(action);
        let (reply, receiver) = sync_channel(1);

        loop {
            let task = replying_task(Arc::clone(&action), reply.clone());
            match committer.submit_task(task) {
                Ok(()) => break,
                Err(EnqueueError::Closed) => return None,
                Err(EnqueueError::Full) => self.pause(POLL_INTERVAL)?,
            }
        }

        // The task now has the only sender, so the channel disconnects if the task is discarded.
        drop(reply);

        loop {
            match receiver.recv_timeout(POLL_INTERVAL) {
                Ok(result) => return Some(result),
                Err(RecvTimeoutError::Disconnected) => return None,
                Err(RecvTimeoutError::Timeout) => self.pause(Duration::ZERO)?,
            }
        }
    }

    /// Sleeps for `duration`. Returns `None` as soon as the sweeper must stop.
    fn pause(&self, duration: Duration) -> Option<()> {
        self.signal.wait(duration).then_some(())
    }
}

/// Returns a task that sends the result of `action` to `reply`. The committer also gets any error,
/// so that it can stop after a fatal one.
fn replying_task<T: Send + 'static>(
    action: Arc<impl Fn() -> Result<T, EngineError> + Send + Sync + 'static>,
    reply: SyncSender<Result<T, EngineError>>,
) -> CommitterTask {
    Box::new(move || {
        let result = action();
        let failure = result.as_ref().err().cloned();

        // Sending fails only if the sweeper is no longer waiting.
        let _ = reply.send(result);
        failure.map_or(Ok(()), Err)
    })
}

enum SweepProgress {
    More,
    Finished,
}

#[cfg(test)]
mod tests;
