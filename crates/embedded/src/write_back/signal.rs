//! `WriteBackSignal`: has the thread that writes back begin, and end.

use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// How long a record waits for others, at most.
const BATCH_DELAY: Duration = Duration::from_millis(100);

/// Tells the thread that something waits.
#[derive(Default)]
pub(crate) struct WriteBackSignal {
    state: Mutex<SignalState>,
    changed: Condvar,
}

#[derive(Default)]
struct SignalState {
    is_due: bool,
    is_urgent: bool,
    is_stopping: bool,
}

impl WriteBackSignal {
    /// Something waits to be written, and perhaps for nothing else.
    pub(crate) fn notify(&self, is_urgent: bool) {
        let mut state = self.state.lock();
        let should_wake = !state.is_due || (is_urgent && !state.is_urgent);
        state.is_due = true;
        state.is_urgent |= is_urgent;
        drop(state);
        if should_wake {
            self.changed.notify_one();
        }
    }

    pub(crate) fn stop(&self) {
        self.state.lock().is_stopping = true;
        self.changed.notify_all();
    }

    /// Waits until something is due, and then for more. `false` once the thread is to end.
    pub(crate) fn wait(&self) -> bool {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| !state.is_due && !state.is_stopping);
        self.changed.wait_while_for(
            &mut state,
            |state| !state.is_urgent && !state.is_stopping,
            BATCH_DELAY,
        );
        (state.is_due, state.is_urgent) = (false, false);
        !state.is_stopping
    }
}
