//! Wakes blocked clients so that they start their attempts in order.
//!
//! The runtime does not run woken tasks in order, so each woken client gets a *turn*. It waits
//! until the client before it has started its attempt and dropped its own turn.

use std::{
    cell::Cell,
    sync::atomic::{AtomicBool, Ordering},
};

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The flag through which a change of a key wakes one client.
#[derive(Default)]
pub(super) struct WakeSignal {
    is_set: AtomicBool,
    /// Present while the client waits to be woken.
    sleeper: Mutex<Option<oneshot::Sender<WakeTurn>>>,
}

/// A woken client's place in line. Dropping it closes a channel on which the next client waits.
pub(crate) struct WakeTurn {
    previous_ended: Option<oneshot::Receiver<()>>,
    _end: oneshot::Sender<()>,
}

/// Hands out turns in order.
#[derive(Default)]
pub(super) struct TurnLine {
    /// Completes when the last turn that was handed out ends.
    last_ended: Cell<Option<oneshot::Receiver<()>>>,
}

impl WakeSignal {
    /// Sets the signal. If the client is in [`Self::wait`], it also gets the next turn.
    pub(super) fn set(&self, turns: &TurnLine) {
        self.is_set.store(true, Ordering::SeqCst);
        if let Some(sleeper) = self.sleeper.lock().take() {
            let _ = sleeper.send(turns.next_turn());
        }
    }

    pub(super) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::SeqCst)
    }

    /// Clears the signal, and returns whether it was set.
    pub(super) fn take(&self) -> bool {
        self.is_set.swap(false, Ordering::SeqCst)
    }

    /// Waits for the signal and then for the client's turn. If the signal is already set, this
    /// returns at once without a turn.
    pub(super) async fn wait(&self) -> Option<WakeTurn> {
        let (sleeper, wake_up) = oneshot::channel();
        *self.sleeper.lock() = Some(sleeper);
        if self.is_set() {
            return None;
        }

        let mut turn = wake_up.await.ok()?;
        if let Some(previous_ended) = turn.previous_ended.take() {
            let _ = previous_ended.await;
        }
        Some(turn)
    }
}

impl TurnLine {
    fn next_turn(&self) -> WakeTurn {
        let (end, ended) = oneshot::channel();
        WakeTurn { previous_ended: self.last_ended.replace(Some(ended)), _end: end }
    }
}
