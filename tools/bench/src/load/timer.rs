//! A high-resolution timer (timerfd) for the open loop. epoll timeouts have a resolution of one
//! millisecond, which is longer than many of the measured latencies.

use std::time::Instant;

use anyhow::Result;
use rustix::{
    fd::OwnedFd,
    time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
        timerfd_settime,
    },
};

/// A file descriptor that becomes readable when the timer expires.
pub(super) struct Timer {
    descriptor: OwnedFd,
    armed: Option<Instant>,
}

impl Timer {
    pub(super) fn new() -> Result<Self> {
        let descriptor = timerfd_create(
            TimerfdClockId::Monotonic,
            TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC,
        )?;
        Ok(Self { descriptor, armed: None })
    }

    pub(super) const fn descriptor(&self) -> &OwnedFd {
        &self.descriptor
    }

    /// Sets the time at which the timer expires.
    pub(super) fn arm(&mut self, at: Instant, now: Instant) -> Result<()> {
        if self.armed == Some(at) {
            return Ok(());
        }
        let remaining = at.saturating_duration_since(now);
        let none = Timespec { tv_sec: 0, tv_nsec: 0 };
        // A value of zero would disarm the timer.
        let value = Timespec {
            tv_sec: i64::try_from(remaining.as_secs())?,
            tv_nsec: i64::from(remaining.subsec_nanos()).max(1),
        };
        timerfd_settime(
            &self.descriptor,
            TimerfdTimerFlags::empty(),
            &Itimerspec { it_interval: none, it_value: value },
        )?;
        self.armed = Some(at);
        Ok(())
    }

    /// Records that the timer has expired. Its counter does not need to be read because the next
    /// `arm` resets it.
    pub(super) const fn mark_expired(&mut self) {
        self.armed = None;
    }
}
