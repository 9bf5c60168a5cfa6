//! A connection's activity, and the signals through which other connections interrupt it. The
//! connection checks them whenever its task is woken, because a future for each signal would
//! enlarge every idle connection.

use std::{
    sync::atomic::{AtomicBool, AtomicU16, AtomicU32, Ordering},
    task::Waker,
    time::Instant,
};

use kvstore_net::DropReason;
use parking_lot::Mutex;

use crate::node::{subscriber_counts::SubscriptionKind, tracking::outbox::Outbox};

#[derive(Debug, Default)]
pub(crate) struct ClientActivity {
    is_killed: AtomicBool,
    is_monitor: AtomicBool,
    /// One more than the number of queued commands, or 0 outside of `MULTI`.
    multi_length: AtomicU32,
    watched_keys: AtomicU16,
    state: Mutex<ActivityState>,
    pub(crate) outbox: Outbox,
}

#[derive(Debug, Default)]
struct ActivityState {
    task: Option<Waker>,
    last_command: Option<(&'static str, Instant)>,
    is_blocked: bool,
    unblocked: Option<Interruption>,
    /// Why the server ends the connection, unless the reason is `CLIENT KILL`.
    kill_reason: Option<DropReason>,
    /// The number of subscriptions, indexed by their kind.
    subscriptions: [u16; 3],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum Interruption {
    Kill,
    UnblockWithTimeout,
    UnblockWithError,
}

impl ClientActivity {
    pub(crate) fn set_task(&self, task: Waker) {
        self.state.lock().task = Some(task);
    }

    pub(crate) fn wake(&self) {
        if let Some(task) = &self.state.lock().task {
            task.wake_by_ref();
        }
    }

    pub(crate) fn start_command(&self, name: &'static str, now: Instant) {
        self.state.lock().last_command = Some((name, now));
    }

    pub(crate) fn last_command(&self) -> Option<(&'static str, Instant)> {
        self.state.lock().last_command
    }

    pub(crate) fn subscriptions(&self, kind: SubscriptionKind) -> usize {
        self.state.lock().subscriptions.get(kind as usize).map_or(0, |count| usize::from(*count))
    }

    pub(crate) fn add_subscriptions(&self, kind: SubscriptionKind, added: i16) {
        if let Some(count) = self.state.lock().subscriptions.get_mut(kind as usize) {
            *count = count.saturating_add_signed(added);
        }
    }

    pub(crate) fn clear_subscriptions(&self) {
        self.state.lock().subscriptions.fill(0);
    }

    /// Publishes the state that the connection keeps until its next commands.
    pub(crate) fn set_modes(&self, is_monitor: bool, queued_commands: Option<usize>) {
        let length = queued_commands.map_or(0, |count| count + 1);
        self.multi_length.store(u32::try_from(length).unwrap_or(u32::MAX), Ordering::Relaxed);
        self.is_monitor.store(is_monitor, Ordering::Relaxed);
    }

    pub(crate) fn set_watched_keys(&self, count: usize) {
        self.watched_keys.store(u16::try_from(count).unwrap_or(u16::MAX), Ordering::Relaxed);
    }

    pub(crate) fn watched_keys(&self) -> u16 {
        self.watched_keys.load(Ordering::Relaxed)
    }

    pub(crate) fn is_monitor(&self) -> bool {
        self.is_monitor.load(Ordering::Relaxed)
    }

    pub(crate) fn is_subscriber(&self) -> bool {
        self.state.lock().subscriptions.iter().any(|count| *count > 0)
    }

    /// Returns the number of commands in the connection's open `MULTI` block, if it has one.
    pub(crate) fn queued_commands(&self) -> Option<u32> {
        self.multi_length.load(Ordering::Relaxed).checked_sub(1)
    }

    pub(crate) fn set_blocked(&self, is_blocked: bool) {
        let mut state = self.state.lock();
        state.is_blocked = is_blocked;
        if !is_blocked {
            state.unblocked = None;
        }
    }

    pub(crate) fn is_blocked(&self) -> bool {
        self.state.lock().is_blocked
    }

    pub(crate) fn unblocked(&self) -> Option<Interruption> {
        self.state.lock().unblocked
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.is_killed.load(Ordering::Relaxed)
    }

    pub(crate) fn kill_reason(&self) -> DropReason {
        self.state.lock().kill_reason.unwrap_or(DropReason::Killed)
    }

    /// Ends the connection at once, as `CLIENT KILL` does.
    pub(crate) fn disconnect(&self, reason: DropReason) {
        self.state.lock().kill_reason.get_or_insert(reason);
        self.interrupt(Interruption::Kill);
    }

    /// Returns whether the interruption has an effect.
    pub(crate) fn interrupt(&self, interruption: Interruption) -> bool {
        let has_effect = if interruption == Interruption::Kill {
            let was_killed = self.is_killed.swap(true, Ordering::Relaxed);
            !was_killed
        } else {
            self.unblock(interruption)
        };

        self.wake();
        has_effect
    }

    /// Ends a blocking command. Returns `false` if there is none, or if it is already being ended.
    fn unblock(&self, interruption: Interruption) -> bool {
        let mut state = self.state.lock();
        if !state.is_blocked || state.unblocked.is_some() {
            return false;
        }

        state.unblocked = Some(interruption);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::{Interruption::*, *};

    #[test]
    fn first_unblock_decides_how_a_command_ends() {
        for first in [UnblockWithTimeout, UnblockWithError] {
            for second in [UnblockWithTimeout, UnblockWithError] {
                let activity = ClientActivity::default();
                activity.set_blocked(true);

                assert_eq!([first, second].map(|mode| activity.interrupt(mode)), [true, false]);
                assert_eq!(activity.unblocked(), Some(first), "followed by {second:?}");
            }
        }
    }
}
