//! A watchdog that detects stalled writes, and logs when the store starts rejecting writes and when
//! it recovers.
//!
//! Errors cannot reveal a stalled disk, because the blocked engine call never returns. The watchdog
//! therefore runs on a dedicated thread and calls nothing that could wait for a write.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use kvstore_storage::StoreState;
use parking_lot::Mutex;

use crate::{
    commit::{committer::Committer, progress::StallDetector},
    engine::Engine,
    store::write_state::{WriteState, write_state},
    util::stop_signal::{StopSignal, StoppableThread},
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The number of consecutive healthy checks before recovery is logged. Free space can fluctuate
/// around the threshold during compaction, which would otherwise flood the log.
const HEALTHY_CHECKS_MIN: u32 = 10;

/// Logs changes in the store's ability to accept writes.
struct WriteStateLogger {
    logged: StoreState,
    healthy_checks: u32,
}

impl WriteStateLogger {
    fn check(&mut self, WriteState { state, problem }: WriteState) {
        self.healthy_checks = if state == StoreState::Ready { self.healthy_checks + 1 } else { 0 };

        if let Some(problem) = problem {
            if state != self.logged {
                tracing::error!(state = state.as_str(), problem, "the store is rejecting writes");
                self.logged = state;
            }
            return;
        }

        let has_logged_problem = self.logged != StoreState::Ready;
        if has_logged_problem && self.healthy_checks == HEALTHY_CHECKS_MIN {
            tracing::info!("the store is accepting writes again");
            self.logged = StoreState::Ready;
        }
    }
}

pub(crate) fn start<E: Engine>(
    engine: &Arc<E>,
    committer: &Arc<Committer>,
) -> std::io::Result<StoppableThread> {
    let engine = Arc::downgrade(engine);
    let committer = Arc::downgrade(committer);
    let signal = Arc::<StopSignal>::default();
    let stop_signal = Arc::clone(&signal);

    let thread = std::thread::Builder::new()
        .name("watchdog".into())
        .spawn(move || watch(&engine, &committer, &stop_signal))?;
    Ok(StoppableThread { signal, thread: Mutex::new(Some(thread)) })
}

/// Runs checks until the store is dropped or the thread is told to stop.
fn watch<E: Engine>(engine: &Weak<E>, committer: &Weak<Committer>, stop_signal: &StopSignal) {
    let mut detector = StallDetector::default();
    let mut logger = WriteStateLogger { logged: StoreState::Ready, healthy_checks: 0 };

    loop {
        let is_open = check(engine, committer, &mut detector, &mut logger);
        if !is_open {
            return;
        }

        let is_running = stop_signal.wait(CHECK_INTERVAL);
        if !is_running {
            return;
        }
    }
}

/// Runs one check. Returns `false` if the store has been dropped.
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
