//! The queue in which the small writes of a bulk transfer wait to be sent.
//!
//! A *sender* is a task that takes writes from the queue and sends one request at a time. If the
//! server accepts lists of calls, there are few senders, and each takes all the writes that have
//! gathered. While one request is in flight, the next one waits for a share of the window, because
//! a short list would occupy its sender for as long as a full one. Without lists, there are many
//! senders, and each takes one write.
//!
//! The *window* is the number of concurrent writes that the transfer should make. It grows while
//! writes succeed, so that a rate limit or an overloaded server does not face a large backlog.

use std::collections::VecDeque;

use reqwest::Request;
use tokio::sync::oneshot;

use crate::{
    ClientError,
    limits::{
        CLIENT_LIST_BYTES_MAX, CLIENT_LIST_CALLS_MAX, CLIENT_LISTS_MAX, CLIENT_SEPARATE_WRITES_MAX,
        CLIENT_WRITE_WINDOW_MAX,
    },
    response::BufferedResponse,
};

/// After a success, the window is at least this many times the number of unfinished writes.
const WINDOW_GROWTH: usize = 4;

#[derive(Debug)]
pub(crate) struct QueuedWrite {
    pub(crate) request: Request,
    /// The same request, encoded for a list.
    pub(crate) call: String,
    pub(crate) reply: oneshot::Sender<Result<BufferedResponse, ClientError>>,
}

/// Whether the server accepts lists of calls, as far as the client knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListSupport {
    Unknown,
    Probing,
    Accepted,
    Refused,
}

/// How the server has coped with the writes of one request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServerLoad {
    Normal,
    /// The request or one of its writes got a 429, a 5xx or no response.
    Excessive,
}

#[derive(Debug)]
pub(crate) struct WriteQueue {
    waiting: VecDeque<QueuedWrite>,
    /// The number of writes that senders have taken but not finished.
    in_flight: usize,
    senders: usize,
    window: usize,
    support: ListSupport,
}

impl WriteQueue {
    pub(crate) const fn new() -> Self {
        Self {
            waiting: VecDeque::new(),
            in_flight: 0,
            senders: 0,
            window: CLIENT_SEPARATE_WRITES_MAX,
            support: ListSupport::Unknown,
        }
    }

    pub(crate) const fn window(&self) -> usize {
        self.window
    }

    /// Adds a write. Returns whether the caller must start another sender.
    pub(crate) fn push(&mut self, write: QueuedWrite) -> bool {
        self.waiting.push_back(write);

        let needs_sender = self.senders < self.senders_max() && self.is_request_due();
        if needs_sender {
            self.senders += 1;
        }
        needs_sender
    }

    /// Returns the writes for a sender's next request, or `None` if that sender must end.
    pub(crate) fn take(&mut self) -> Option<Vec<QueuedWrite>> {
        if !self.is_request_due() || self.senders > self.senders_max() {
            self.senders -= 1;
            return None;
        }

        let count = if self.support == ListSupport::Accepted { self.next_list_length() } else { 1 };
        self.in_flight += count;
        Some(self.waiting.drain(..count).collect())
    }

    /// Records the end of a request with `count` writes, and adjusts the window.
    pub(crate) fn finish(&mut self, count: usize, load: ServerLoad) {
        if load == ServerLoad::Normal && self.support == ListSupport::Accepted {
            let grown = WINDOW_GROWTH * self.unfinished();
            self.window = grown.clamp(self.window, CLIENT_WRITE_WINDOW_MAX);
        } else {
            self.window = CLIENT_SEPARATE_WRITES_MAX;
        }
        self.in_flight -= count;
    }

    /// Returns whether the caller must find out if the server accepts lists. That is worth a
    /// request only if there are enough concurrent writes to share one.
    pub(crate) fn start_probe(&mut self) -> bool {
        let is_due = self.support == ListSupport::Unknown && self.unfinished() > CLIENT_LISTS_MAX;
        if is_due {
            self.support = ListSupport::Probing;
        }
        is_due
    }

    pub(crate) const fn set_support(&mut self, support: ListSupport) {
        self.support = support;
    }

    fn unfinished(&self) -> usize {
        self.in_flight + self.waiting.len()
    }

    /// If this is false although writes wait, a request is in flight. Its sender takes them later.
    fn is_request_due(&self) -> bool {
        let may_gather = self.support == ListSupport::Accepted && self.in_flight > 0;
        let writes_min = if may_gather { self.window / CLIENT_LISTS_MAX } else { 1 };
        self.waiting.len() >= writes_min
    }

    fn senders_max(&self) -> usize {
        if self.support == ListSupport::Accepted {
            CLIENT_LISTS_MAX
        } else {
            CLIENT_SEPARATE_WRITES_MAX
        }
    }

    fn next_list_length(&self) -> usize {
        let mut bytes = 0;
        let fitting = self.waiting.iter().take(CLIENT_LIST_CALLS_MAX).take_while(|write| {
            bytes += write.call.len();
            bytes <= CLIENT_LIST_BYTES_MAX
        });
        fitting.count().max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a queue with these writes, and the number of senders that they have started.
    fn queue_of(support: ListSupport, count: usize, call_bytes: usize) -> (WriteQueue, usize) {
        let mut queue = WriteQueue::new();
        queue.set_support(support);

        let mut senders = 0;
        for _ in 0..count {
            let url = "http://127.0.0.1/".parse().unwrap();
            let request = Request::new(reqwest::Method::POST, url);
            let (reply, _) = oneshot::channel();
            if queue.push(QueuedWrite { request, call: "x".repeat(call_bytes), reply }) {
                senders += 1;
            }
        }
        (queue, senders)
    }

    #[test]
    fn connections_and_lists_are_bounded() {
        for (support, call_bytes, expected_senders, expected_length) in [
            (ListSupport::Unknown, 1, 32, 1),
            (ListSupport::Probing, 1, 32, 1),
            (ListSupport::Refused, 1, 32, 1),
            (ListSupport::Accepted, 1, 8, 128),
            (ListSupport::Accepted, 32 << 10, 8, 16),
        ] {
            let (mut queue, senders) = queue_of(support, 200, call_bytes);
            assert_eq!(senders, expected_senders, "{support:?}");
            assert_eq!(queue.take().unwrap().len(), expected_length, "{support:?}");
        }
    }

    #[test]
    fn few_writes_wait_only_while_a_request_is_in_flight() {
        let (mut queue, senders) = queue_of(ListSupport::Accepted, 130, 1);
        assert_eq!((senders, queue.take().unwrap().len()), (8, 128));
        assert!(queue.take().is_none());

        queue.finish(128, ServerLoad::Normal);
        assert_eq!(queue.take().unwrap().len(), 2);
    }

    #[test]
    fn window_grows_only_while_it_is_used_and_the_server_keeps_up() {
        for (support, writes, expected) in [
            (ListSupport::Accepted, 5, 32),
            (ListSupport::Accepted, 32, 128),
            (ListSupport::Accepted, 400, 1_024),
            (ListSupport::Refused, 400, 32),
        ] {
            let (mut queue, _) = queue_of(support, writes, 1);
            let count = queue.take().unwrap().len();
            queue.finish(count, ServerLoad::Normal);
            assert_eq!(queue.window(), expected, "{support:?} {writes}");

            queue.finish(0, ServerLoad::Excessive);
            assert_eq!(queue.window(), 32);
        }
    }
}
