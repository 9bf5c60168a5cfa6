//! `StopSignal`: a pause of a background thread that a shutdown cuts short.

use std::time::Duration;

use parking_lot::{Condvar, Mutex};

#[derive(Default)]
pub(crate) struct StopSignal {
    is_stopped: Mutex<bool>,
    changed: Condvar,
}

impl StopSignal {
    pub(crate) fn stop(&self) {
        *self.is_stopped.lock() = true;
        self.changed.notify_all();
    }

    /// Pauses for this long. `false`, at once, after a stop.
    pub(crate) fn wait(&self, pause: Duration) -> bool {
        let mut is_stopped = self.is_stopped.lock();
        self.changed.wait_while_for(&mut is_stopped, |is_stopped| !*is_stopped, pause);
        !*is_stopped
    }
}
