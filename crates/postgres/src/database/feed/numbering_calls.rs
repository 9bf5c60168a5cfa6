//! Lets the readers of a node share its calls of `kv_advance()`.
//!
//! The task in `tail.rs` makes one call at a time. A call that is already running may have missed a
//! write that was acknowledged a moment ago. A reader that must see such writes therefore passes the
//! result of `next_call` to `wait_for`.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use kvstore_storage::{RejectionReason, StoreError};
use tokio::{
    sync::{Notify, futures::Notified, watch},
    time::{Instant, timeout},
};

use super::advance::LogEnd;
use crate::database::{
    errors::query::{is_contention, response_timeout_error},
    limits::{DATABASE_LOCK_RETRY_MS_MAX, DATABASE_RESPONSE_MS_MAX},
};

/// Identifies one of this node's calls of `kv_advance()`. The first call is 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CallNumber(u64);

pub(super) struct NumberingCalls {
    started_count: AtomicU64,
    last_finished: watch::Sender<FinishedCall>,
    call_requested: Notify,
}

struct FinishedCall {
    number: CallNumber,
    result: Result<LogEnd, StoreError>,
}

impl NumberingCalls {
    pub(super) fn new() -> Self {
        // No reader waits for call 0, so this error is never returned.
        let placeholder =
            FinishedCall { number: CallNumber(0), result: Err(response_timeout_error()) };
        Self {
            started_count: AtomicU64::new(0),
            last_finished: watch::Sender::new(placeholder),
            call_requested: Notify::new(),
        }
    }

    /// Returns the first call that is certain to see all writes that have been acknowledged.
    pub(super) fn next_call(&self) -> CallNumber {
        CallNumber(self.started_count.load(Ordering::SeqCst) + 1)
    }

    /// Waits until `call` or a later one has finished, and returns the end of the log that it found.
    /// A call is retried if it times out because another node holds the function's advisory lock.
    pub(super) async fn wait_for(&self, call: CallNumber) -> Result<LogEnd, StoreError> {
        let until = Instant::now() + Duration::from_millis(DATABASE_LOCK_RETRY_MS_MAX);
        let mut result = self.result_of(call).await;
        while result.as_ref().is_err_and(is_contention) && Instant::now() < until {
            result = self.result_of(self.next_call()).await;
        }
        result
    }

    async fn result_of(&self, call: CallNumber) -> Result<LogEnd, StoreError> {
        let has_started = call < self.next_call();
        if !has_started {
            self.request_call();
        }

        let mut last_finished = self.last_finished.subscribe();
        let finished = last_finished.wait_for(|finished| finished.number >= call);
        match timeout(Duration::from_millis(DATABASE_RESPONSE_MS_MAX), finished).await {
            Ok(Ok(finished)) => finished.result.clone(),
            Ok(Err(_)) | Err(_) => Err(response_timeout_error()),
        }
    }

    pub(super) fn request_call(&self) {
        self.call_requested.notify_one();
    }

    /// Completes when a reader has requested a call.
    pub(super) fn requested(&self) -> Notified<'_> {
        self.call_requested.notified()
    }

    pub(super) fn begin_call(&self) -> CallNumber {
        CallNumber(self.started_count.fetch_add(1, Ordering::SeqCst) + 1)
    }

    /// Passes the result of a call to the readers that wait for it, unless `stop` has been called.
    pub(super) fn finish_call(&self, number: CallNumber, result: Result<LogEnd, StoreError>) {
        self.last_finished.send_if_modified(|last| {
            let is_newer = number > last.number;
            if is_newer {
                *last = FinishedCall { number, result };
            }
            is_newer
        });
    }

    /// Ends all current and future waits.
    pub(super) fn stop(&self) {
        // The highest call number satisfies every waiter, and no later result can replace it.
        let number = CallNumber(u64::MAX);
        let result = Err(RejectionReason::ShuttingDown.into());
        self.last_finished.send_modify(|last| *last = FinishedCall { number, result });
    }
}
