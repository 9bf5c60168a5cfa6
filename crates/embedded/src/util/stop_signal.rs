//! Lets a background thread sleep until a timeout or shutdown, whichever comes first.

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

    pub(crate) fn is_stopped(&self) -> bool {
        *self.is_stopped.lock()
    }

    /// Sleeps for `pause`. Returns `false` as soon as `stop` has been called.
    pub(crate) fn wait(&self, pause: Duration) -> bool {
        let mut is_stopped = self.is_stopped.lock();
        self.changed.wait_while_for(&mut is_stopped, |is_stopped| !*is_stopped, pause);
        !*is_stopped
    }
}
