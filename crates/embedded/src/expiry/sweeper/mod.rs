//! A background thread that deletes expired entries, keeps the store clock in step with the system
//! clock, and publishes the engine's gauges.
//!
//! The sweeper finds expired entries in order of expiry and submits their deletion to the
//! committer, so the deletions are logged and ordered like any other write. A pass may delete
//! `RECLAIM_PASS_ITEMS_MIN` entries, or twice as many as were written since the previous pass if
//! that is more. This lets the sweeper keep up with any write rate. Between passes it sleeps for as
//! long as the last one took, so that client writes get at least half of the committer's time.
//!
//! During probation (`clock_discipline/probation.rs`), entries that expired only because of a
//! forward jump of the system clock are kept, in case that clock is set back.

use std::{
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use kvstore_storage::{EngineError, limits::RECLAIM_ITEMS_MAX, metrics};
use kvstore_types::Timestamp;
use parking_lot::Mutex;

use crate::{
    commit::committer::Committer,
    engine::{Engine, ReclaimCounts},
    expiry::{
        clock_discipline::ClockDiscipline,
        committer_call::{StoreClosed, pause, run_on_committer},
        store_clock::StoreClock,
    },
    limits::{RECLAIM_ITEMS_PER_WRITTEN, RECLAIM_PASS_ITEMS_MIN},
    tables::layout::ExpiredEntry,
    util::stop_signal::{StopSignal, StoppableThread},
};

/// How often the search restarts from the oldest entry. A restart finds entries that were skipped
/// while the clock was on probation, and restored entries that had already expired.
const RESTART_INTERVAL: Duration = Duration::from_secs(60);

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
    /// Decides how the store clock follows the system clock. A cluster node has none.
    discipline: Option<ClockDiscipline>,
    /// The last expired entry that the search has seen, or `None` to start at the oldest one.
    search_cursor: Option<ExpiredEntry>,
    search_restarted_at: Instant,
}

/// Whether another pass may find more to delete.
enum SweepProgress {
    More,
    Finished,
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
            search_cursor: None,
            search_restarted_at: Instant::now(),
        }
    }

    fn run(mut self, interval: Duration) {
        while self.signal.wait(interval) {
            if let Err(StoreClosed) = self.run_maintenance(interval) {
                return;
            }
        }
    }

    /// Does the periodic work, and then runs passes until no expired entries are left.
    fn run_maintenance(&mut self, interval: Duration) -> Result<(), StoreClosed> {
        let mut periodic_work_started = Instant::now();
        self.run_periodic_work()?;

        loop {
            let pass_started = Instant::now();
            let progress = self.reclaim()?;
            kvstore_storage::job_health::record("reclaim expired entries", &progress);
            match progress {
                Ok(SweepProgress::More) => {}
                Ok(SweepProgress::Finished) | Err(_) => return Ok(()),
            }

            // Sleep for as long as the pass took, to leave the committer to client writes.
            pause(&self.signal, pass_started.elapsed())?;

            // A long backlog of expired entries must not delay the periodic work.
            if periodic_work_started.elapsed() >= interval {
                periodic_work_started = Instant::now();
                self.run_periodic_work()?;
            }
        }
    }

    fn run_periodic_work(&mut self) -> Result<(), StoreClosed> {
        self.maintain_engine()?;
        self.adjust_clock()
    }

    /// Maintains the disk and publishes the engine's gauges.
    fn maintain_engine(&self) -> Result<(), StoreClosed> {
        let engine = self.engine.upgrade().ok_or(StoreClosed)?;

        if let Err(error) = engine.maintain_disk() {
            // Submit a task that only returns the error, which makes the committer stop the store.
            // If the queue is full, the next check tries again.
            let committer = self.committer.upgrade().ok_or(StoreClosed)?;
            let submitted = committer.submit_task(Box::new(|| Err(error)));
            if submitted.is_ok() {
                return Err(StoreClosed);
            }
        }

        metrics::publish(engine.stats());
        Ok(())
    }

    /// Corrects the store clock and persists the clock state for the next startup.
    fn adjust_clock(&mut self) -> Result<(), StoreClosed> {
        let Some(discipline) = &mut self.discipline else { return Ok(()) };
        let step = discipline.check();
        self.time.update_skipped_time(discipline);
        let Some(step) = step else { return Ok(()) };

        let discipline = discipline.clone();
        let engine = self.engine.upgrade().ok_or(StoreClosed)?;
        let committer = self.committer.upgrade().ok_or(StoreClosed)?;
        let time = Arc::clone(&self.time);
        let stepped = run_on_committer(&committer, &self.signal, move || {
            time.take_step(&*engine, &discipline, step)
        })?;
        match stepped {
            Ok(next) => self.discipline = Some(next),
            // The next check repeats the step, and health reports why the store cannot write.
            Err(error) => tracing::debug!(%error, "could not persist the clock state"),
        }

        // A step changes which entries may be deleted, so restart the search from the oldest entry.
        self.search_cursor = None;
        Ok(())
    }

    /// Runs one pass, which deletes a bounded number of expired entries. The sweeper keeps running
    /// after an `EngineError`.
    fn reclaim(&mut self) -> Result<Result<SweepProgress, EngineError>, StoreClosed> {
        let engine = self.engine.upgrade().ok_or(StoreClosed)?;
        let committer = self.committer.upgrade().ok_or(StoreClosed)?;
        self.restart_search_if_due();

        let now = self.time.now();
        let mut expired = match self.continue_search(&engine, &committer, now) {
            Ok(expired) => expired,
            Err(error) => return Ok(Err(error)),
        };
        let has_found_entries = !expired.is_empty();

        // During probation, keep the entries that may not have really expired. `confirmed` is the
        // latest time that is known to have passed, and decides which idempotency records expire.
        let mut confirmed = now;
        if let Some(discipline) = &self.discipline {
            expired.retain(|entry| discipline.may_remove(entry));
            confirmed = discipline.confirmed(now);
        }

        let time = Arc::clone(&self.time);
        let deleted = run_on_committer(&committer, &self.signal, move || {
            let counts = engine.reclaim(&expired, confirmed, now)?;
            time.advance_to(engine.position().stamp);
            Ok(counts)
        })?;
        let ReclaimCounts { entries, idempotency_records } = match deleted {
            Ok(counts) => counts,
            Err(error) => return Ok(Err(error)),
        };
        metrics::record_reclaimed(entries);

        // `Engine::reclaim` finds the expired idempotency records itself. If it has deleted as many
        // as one call allows, more of them may remain.
        let may_have_more = has_found_entries || idempotency_records >= RECLAIM_ITEMS_MAX;
        let progress = if may_have_more { SweepProgress::More } else { SweepProgress::Finished };
        Ok(Ok(progress))
    }

    fn restart_search_if_due(&mut self) {
        if self.search_restarted_at.elapsed() >= RESTART_INTERVAL {
            self.search_cursor = None;
            self.search_restarted_at = Instant::now();
        }
    }

    /// Returns the next entries that have expired at `now`, and moves the search past them.
    fn continue_search(
        &mut self,
        engine: &E,
        committer: &Committer,
        now: Timestamp,
    ) -> Result<Vec<ExpiredEntry>, EngineError> {
        let written_items = committer.take_written();
        let limit = (written_items * RECLAIM_ITEMS_PER_WRITTEN).max(RECLAIM_PASS_ITEMS_MIN);

        let expired = engine.expired_entries(self.search_cursor.as_ref(), now, limit)?;
        if let Some(last) = expired.last() {
            self.search_cursor = Some(last.clone());
        }
        Ok(expired)
    }
}

#[cfg(test)]
mod tests;
