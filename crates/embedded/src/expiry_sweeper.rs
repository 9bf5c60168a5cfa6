//! A background thread that removes expired entries, keeps store time to the machine's clock, and publishes the engine's gauges.
//!
//! It finds expired entries by itself, in the order in which they expired, and has the committer delete them in turn with all other
//! writes, never behind the log's back. A turn deletes twice as many as were written since the turn before: so they go faster than they
//! can come. After each turn the expiry sweeper rests for as long as it took, so that writes have the committer for half of the time at
//! least.

use std::{
    sync::{
        Arc, Weak,
        mpsc::{RecvTimeoutError, sync_channel},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};

use kvstore_storage::{EngineError, limits::RECLAIM_ITEMS_MAX, metrics};
use parking_lot::Mutex;

use crate::{
    clock_discipline::{ClockDiscipline, SAVED, Verdict},
    commit::{committer::Committer, queue::Refused},
    engine::{Engine, ExpiredEntry, ReclaimCounts},
    limits::{RECLAIM_ITEMS_PER_WRITTEN, RECLAIM_TURN_ITEMS_MIN},
    stop_signal::StopSignal,
    store_time::StoreTime,
};

/// From time to time the search begins at the oldest again: for entries that were kept while the clock was on trial, and for restored ones that had
/// expired before.
const START_OVER_EVERY: Duration = Duration::from_secs(60);
/// How often a wait for the committer looks whether the thread is to end.
const LOOK_EVERY: Duration = Duration::from_millis(50);

pub(crate) struct ExpirySweeper {
    signal: Arc<StopSignal>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl ExpirySweeper {
    /// Starts the thread; with no interval there is none, and nothing is reclaimed.
    pub(crate) fn start<E: Engine>(
        engine: &Arc<E>,
        committer: &Arc<Committer>,
        time: &Arc<StoreTime>,
        discipline: Option<ClockDiscipline>,
        every: Option<Duration>,
    ) -> std::io::Result<Self> {
        let signal = Arc::new(StopSignal::default());
        let mut thread = None;
        if let Some(every) = every {
            let mut keeper =
                SweeperThread::new(engine, committer, time, discipline, Arc::clone(&signal));
            let run =
                move || while keeper.signal.wait(every) && keeper.keep_house(every).is_some() {};
            thread = Some(std::thread::Builder::new().name("expiry-sweeper".into()).spawn(run)?);
        }
        Ok(Self { signal, thread: Mutex::new(thread) })
    }

    /// Ends the thread and waits for it: it may hold the engine for a moment, and with it the data directory.
    pub(crate) fn stop(&self) {
        self.signal.stop();
        let Some(thread) = self.thread.lock().take() else { return };
        if thread.join().is_err() {
            tracing::error!("the expiry sweeper panicked");
        }
    }
}

/// The thread's side.
struct SweeperThread<E> {
    engine: Weak<E>,
    committer: Weak<Committer>,
    time: Arc<StoreTime>,
    signal: Arc<StopSignal>,
    discipline: Option<ClockDiscipline>,
    /// The last expired entry that was seen.
    last: Option<ExpiredEntry>,
    started_over: Instant,
}

impl<E: Engine> SweeperThread<E> {
    fn new(
        engine: &Arc<E>,
        committer: &Arc<Committer>,
        time: &Arc<StoreTime>,
        discipline: Option<ClockDiscipline>,
        signal: Arc<StopSignal>,
    ) -> Self {
        let (engine, committer, time) =
            (Arc::downgrade(engine), Arc::downgrade(committer), Arc::clone(time));
        Self {
            engine,
            committer,
            time,
            signal,
            discipline,
            last: None,
            started_over: Instant::now(),
        }
    }

    /// `None` once the store is gone, or is to end.
    fn keep_house(&mut self, every: Duration) -> Option<()> {
        let mut published = None::<Instant>;
        loop {
            if published.is_none_or(|at| at.elapsed() >= every) {
                published = Some(Instant::now());
                let engine = self.engine.upgrade()?;
                if let Err(error) = engine.look_after_disk() {
                    // It ends the store. Where the queue is full, the next look does.
                    if self.committer.upgrade()?.take_turn(Box::new(|| Err(error))).is_ok() {
                        return None;
                    }
                }
                metrics::publish(engine.stats());
                drop(engine);
                self.follow_clock()?;
            }
            let began = Instant::now();
            match self.reclaim()? {
                Ok(Progress::AllGone) => return Some(()),
                Ok(Progress::More) => {}
                Err(error) => {
                    tracing::warn!(%error, "expired entries can't be read, so their space is not freed");
                    return Some(());
                }
            }
            if !self.signal.wait(began.elapsed()) {
                return None;
            }
        }
    }

    /// Removes a turn's worth of what has expired.
    fn reclaim(&mut self) -> Option<Result<Progress, EngineError>> {
        let (engine, committer) = (self.engine.upgrade()?, self.committer.upgrade()?);
        if self.started_over.elapsed() >= START_OVER_EVERY {
            (self.last, self.started_over) = (None, Instant::now());
        }
        let now = self.time.now();
        let limit =
            (committer.take_written() * RECLAIM_ITEMS_PER_WRITTEN).max(RECLAIM_TURN_ITEMS_MIN);
        let mut due = match engine.due(self.last.as_ref(), now, limit) {
            Ok(due) => due,
            Err(error) => return Some(Err(error)),
        };
        let is_end = due.is_empty();
        if let Some(last) = due.last() {
            self.last = Some(last.clone());
        }
        due.retain(|due| {
            self.discipline.as_ref().is_none_or(|discipline| discipline.may_remove(due))
        });
        let certain = self.discipline.as_ref().map_or(now, |discipline| discipline.certain(now));
        let time = Arc::clone(&self.time);
        let reclaimed = self.in_turn(&committer, move || {
            let reclaimed = engine.reclaim(&due, certain, now)?;
            time.reached(engine.position().stamp);
            Ok(reclaimed)
        })?;
        Some(reclaimed.map(|ReclaimCounts { entries, requests }| {
            metrics::reclaimed(entries);
            if is_end && requests < RECLAIM_ITEMS_MAX { Progress::AllGone } else { Progress::More }
        }))
    }

    /// Corrects store time, and keeps what has to be known at the next start.
    fn follow_clock(&mut self) -> Option<()> {
        let Some(discipline) = &mut self.discipline else { return Some(()) };
        let to = match discipline.look() {
            Verdict::Kept => return Some(()),
            Verdict::Trusted => None,
            Verdict::TurnBack(to) => Some(to),
        };
        let (engine, committer) = (self.engine.upgrade()?, self.committer.upgrade()?);
        let last = engine.position().stamp;
        if let Some(to) = to {
            discipline.turn_back(to, last);
        }
        self.last = None;
        let (time, saved) = (Arc::clone(&self.time), discipline.saved().encode());
        let done = self.in_turn(&committer, move || {
            let last = engine.position().stamp;
            engine.set_stamp(to.map_or(last, |to| to.min(last)), &[(SAVED, &saved)])?;
            if let Some(to) = to {
                time.turn_back(to);
            }
            Ok(())
        })?;
        if let Err(error) = done {
            tracing::warn!(%error, "what is known of the system clock can't be kept");
        }
        Some(())
    }

    /// Has the committer do something between two groups, and waits for it. `None` if that is not to be waited for any more.
    fn in_turn<T: Send + 'static>(
        &self,
        committer: &Committer,
        act: impl Fn() -> Result<T, EngineError> + Send + Sync + 'static,
    ) -> Option<Result<T, EngineError>> {
        let (act, (reply, answer)) = (Arc::new(act), sync_channel(1));
        loop {
            let (act, reply) = (Arc::clone(&act), reply.clone());
            let task = move || {
                let done = act();
                let failure = done.as_ref().err().cloned();
                // The sweeper may have gone away.
                let _ = reply.send(done);
                failure.map_or(Ok(()), Err)
            };
            match committer.take_turn(Box::new(task)) {
                Ok(()) => break,
                Err(Refused::Full) if self.signal.wait(LOOK_EVERY) => {}
                Err(_) => return None,
            }
        }
        drop(reply);
        loop {
            match answer.recv_timeout(LOOK_EVERY) {
                Ok(done) => return Some(done),
                Err(RecvTimeoutError::Timeout) if self.signal.wait(Duration::ZERO) => {}
                Err(_) => return None,
            }
        }
    }
}

enum Progress {
    More,
    AllGone,
}

#[cfg(test)]
mod tests;
