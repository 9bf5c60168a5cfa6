//! Lets a background thread sleep until a timeout or shutdown, whichever comes first.

use std::{sync::Arc, thread::JoinHandle, time::Duration};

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

/// A thread, if one was started, and the signal that it waits for.
pub(crate) struct StoppableThread {
    pub(crate) signal: Arc<StopSignal>,
    pub(crate) thread: Mutex<Option<JoinHandle<()>>>,
}

impl StoppableThread {
    /// Joins the thread, because it may hold the engine and therefore the data directory lock.
    pub(crate) fn stop(&self) {
        self.signal.stop();
        let Some(thread) = self.thread.lock().take() else { return };

        let name = thread.thread().name().unwrap_or_default().to_owned();
        if thread.join().is_err() {
            tracing::error!("the {name} thread panicked");
        }
    }
}
