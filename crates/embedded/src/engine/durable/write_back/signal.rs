//! Wakes and stops the write-back thread.

use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// The maximum time that a record waits to be batched with others, unless memory runs short first.
const BATCH_DELAY: Duration = Duration::from_secs(1);

/// Notifies the write-back thread that there is dirty data.
#[derive(Default)]
pub(crate) struct WriteBackSignal {
    state: Mutex<SignalState>,
    changed: Condvar,
}

/// When write-back should start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// After a delay, in which more records can join the write.
    Batched,
    /// Without waiting for more records.
    Immediate,
}

#[derive(Default)]
struct SignalState {
    is_due: bool,
    is_urgent: bool,
    is_stopping: bool,
}

impl WriteBackSignal {
    /// Reports dirty data.
    pub(crate) fn notify(&self, urgency: Urgency) {
        let is_urgent = urgency == Urgency::Immediate;

        let mut state = self.state.lock();
        let becomes_due = !state.is_due;
        let becomes_urgent = is_urgent && !state.is_urgent;
        state.is_due = true;
        state.is_urgent |= is_urgent;
        drop(state);

        if becomes_due || becomes_urgent {
            self.changed.notify_one();
        }
    }

    pub(crate) fn stop(&self) {
        self.state.lock().is_stopping = true;
        self.changed.notify_all();
    }

    /// Waits for dirty data, and then briefly for more to batch with it. Returns `false` if the
    /// thread should exit.
    pub(crate) fn wait(&self) -> bool {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| !state.is_due && !state.is_stopping);
        self.changed.wait_while_for(
            &mut state,
            |state| !state.is_urgent && !state.is_stopping,
            BATCH_DELAY,
        );

        state.is_due = false;
        state.is_urgent = false;
        !state.is_stopping
    }
}
