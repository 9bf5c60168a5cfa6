//! A watchdog for stalled writes. It logs when the store begins to refuse writes and when it takes them again.
//!
//! Errors are not enough to go by: a disk that stands still gives none, and an engine's call that waits for it does not return. So
//! the watchdog has a thread of its own, and asks nothing that could wait for a write.

use std::{
    sync::{Arc, Weak},
    thread::JoinHandle,
    time::Duration,
};

use kvstore_storage::StoreState;
use parking_lot::Mutex;

use crate::{
    commit::{committer::Committer, progress::StallDetector},
    engine::Engine,
    stop_signal::StopSignal,
    write_state::{WriteState, write_state},
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Looks after which a store that takes writes again is believed to: free space goes up and down around its floor while tables are
/// merged, and the log would fill with it.
const HEALTHY_CHECKS_MIN: u32 = 10;

/// Logs what changes for writers.
struct WriteStateLogger {
    logged: StoreState,
    healthy_checks: u32,
}

impl WriteStateLogger {
    fn check(&mut self, WriteState { state, problem }: WriteState) {
        self.healthy_checks = if state == StoreState::Ready { self.healthy_checks + 1 } else { 0 };
        match problem {
            Some(problem) if state != self.logged => {
                tracing::error!(state = state.as_str(), problem, "the store refuses writes");
                self.logged = state;
            }
            None if self.logged != StoreState::Ready
                && self.healthy_checks == HEALTHY_CHECKS_MIN =>
            {
                tracing::info!("the store takes writes again");
                self.logged = StoreState::Ready;
            }
            _ => {}
        }
    }
}

pub(crate) struct Watchdog {
    signal: Arc<StopSignal>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Watchdog {
    pub(crate) fn start<E: Engine>(
        engine: &Arc<E>,
        committer: &Arc<Committer>,
    ) -> std::io::Result<Self> {
        let (engine, committer) = (Arc::downgrade(engine), Arc::downgrade(committer));
        let signal = Arc::<StopSignal>::default();
        let pause = Arc::clone(&signal);
        let watch = move || {
            let (mut detector, mut logger) = (
                StallDetector::default(),
                WriteStateLogger { logged: StoreState::Ready, healthy_checks: 0 },
            );
            while check(&engine, &committer, &mut detector, &mut logger)
                && pause.wait(CHECK_INTERVAL)
            {}
        };
        let thread = std::thread::Builder::new().name("watchdog".into()).spawn(watch)?;
        Ok(Self { signal, thread: Mutex::new(Some(thread)) })
    }

    /// Ends the thread and waits for it: it may hold the engine for a moment, and with it the data directory.
    pub(crate) fn stop(&self) {
        self.signal.stop();
        let Some(thread) = self.thread.lock().take() else { return };
        if thread.join().is_err() {
            tracing::error!("the watchdog panicked");
        }
    }
}

/// `false` once the store is gone.
fn check<E: Engine>(
    engine: &Weak<E>,
    committer: &Weak<Committer>,
    detector: &mut StallDetector,
    logger: &mut WriteStateLogger,
) -> bool {
    let (Some(engine), Some(committer)) = (engine.upgrade(), committer.upgrade()) else {
        return false;
    };
    detector.check(committer.progress());
    logger.check(write_state(&*engine, &committer));
    true
}
