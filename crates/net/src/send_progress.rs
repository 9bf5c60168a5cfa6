//! Tells a client that reads slowly from one that has stopped reading.
//!
//! Linux wakes a blocked writer only when a third of its send buffer is free, and that buffer grows
//! to several megabytes. A write can therefore wait for minutes although the client keeps reading.
//!
//! While a write is blocked, this module therefore polls the length of the socket's send queue. The
//! server adds nothing to the queue during that time, so any change means that the client has
//! received more data.

use std::{
    ffi::c_int,
    os::fd::AsFd,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use rustix::ioctl::{Getter, Opcode, ioctl};
use tokio::time::{Instant, Sleep, sleep};

use crate::connection_state::ConnectionState;

/// This is shorter than the time after which a stalled connection can be evicted.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The request for the length of a socket's send queue, from `linux/sockios.h`.
const SIOCOUTQ: Opcode = 0x5411;

/// A stream that knows how much of its output the peer has not received.
pub trait SendQueue {
    fn unacknowledged_bytes(&self) -> Option<usize>;
}

/// Watches the client while one write is blocked.
pub struct SendProgress {
    timer: Pin<Box<Sleep>>,
    unacknowledged_bytes: Option<usize>,
    progressed_at: Instant,
}

impl SendProgress {
    pub fn start(stream: &impl SendQueue, state: &ConnectionState) -> Self {
        // Clearing first restarts the stall time, so a client that keeps reading is not evicted.
        state.clear_stalled();
        state.mark_stalled();
        Self {
            timer: Box::pin(sleep(CHECK_INTERVAL)),
            unacknowledged_bytes: stream.unacknowledged_bytes(),
            progressed_at: Instant::now(),
        }
    }

    /// Completes once the client has received nothing for `timeout`.
    pub fn poll_stopped(
        &mut self,
        cx: &mut Context<'_>,
        stream: &impl SendQueue,
        state: &ConnectionState,
        timeout: Duration,
    ) -> Poll<()> {
        loop {
            ready!(self.timer.as_mut().poll(cx));

            let has_progressed = stream.unacknowledged_bytes() != self.unacknowledged_bytes;
            if has_progressed {
                *self = Self::start(stream, state);
            } else if self.progressed_at.elapsed() >= timeout {
                return Poll::Ready(());
            } else {
                self.timer.as_mut().reset(Instant::now() + CHECK_INTERVAL);
            }
        }
    }
}

#[expect(unsafe_code, reason = "neither rustix nor socket2 has a safe function for this request")]
pub(crate) fn send_queue_bytes(socket: impl AsFd) -> Option<usize> {
    // SAFETY: `SIOCOUTQ` only writes one `int` to its argument.
    let bytes = unsafe { ioctl(socket, Getter::<SIOCOUTQ, c_int>::new()) };
    usize::try_from(bytes.ok()?).ok()
}
