//! Prometheus metrics for the API. Metric handles are cached so that requests do not have to look
//! them up by name.
//!
//! A recorder must be installed before the app is built.

use std::{sync::OnceLock, time::Duration};

use http::StatusCode;
use metrics::{Counter, Histogram, counter, describe_counter, describe_histogram, histogram};

use crate::operation::Operation;

/// The response statuses that have their own label, most frequent first. Any other status is
/// counted as `other`.
const STATUSES: [u16; 24] = [
    200, 201, 204, 304, 404, 412, 400, 401, 403, 405, 408, 409, 410, 413, 415, 421, 422, 429, 431,
    500, 501, 503, 504, 507,
];

/// The index of the counter for all statuses that are not in `STATUSES`.
const OTHER_STATUS_INDEX: usize = STATUSES.len();

/// The statuses that alerts depend on. Their series are initialized to 0 because `increase()` would
/// otherwise miss the first response.
const WRITE_ALERT_STATUSES: &[u16] = &[503, 504, 507];
const READ_ALERT_STATUSES: &[u16] = &[503];

/// The metric handles for one operation.
struct OperationMetrics {
    name: &'static str,
    duration: Histogram,
    /// Counters are registered on first use, because most combinations of operation and status
    /// never occur. Those that alerts depend on are registered at startup.
    by_status: [OnceLock<Counter>; STATUSES.len() + 1],
}

/// The handles for all request metrics.
pub(crate) struct RequestMetrics {
    /// Indexed by the discriminant of `Operation`.
    operations: Vec<OperationMetrics>,
}

impl RequestMetrics {
    pub(crate) fn new() -> Self {
        describe();
        let operations = Operation::ALL.iter().copied().map(OperationMetrics::new).collect();
        Self { operations }
    }

    /// Records the status and latency of a response.
    pub(crate) fn record_response(
        &self,
        operation: Operation,
        status: StatusCode,
        elapsed: Duration,
    ) {
        let Some(handles) = self.operations.get(operation as usize) else { return };
        handles.duration.record(elapsed.as_secs_f64());
        handles.add_responses(status.as_u16(), 1);
    }
}

impl OperationMetrics {
    fn new(operation: Operation) -> Self {
        let name = operation.name();
        let handles = Self {
            name,
            duration: histogram!("kvstore_request_duration_seconds", "operation" => name),
            by_status: Default::default(),
        };

        let alert_statuses = if operation.is_write() {
            WRITE_ALERT_STATUSES
        } else if operation.can_be_shed() {
            READ_ALERT_STATUSES
        } else {
            &[]
        };
        for &status in alert_statuses {
            // Adding 0 creates the series.
            handles.add_responses(status, 0);
        }

        handles
    }

    /// Adds to the counter for `status`, and registers the counter on its first use.
    fn add_responses(&self, status: u16, responses: u64) {
        let index =
            STATUSES.iter().position(|known| *known == status).unwrap_or(OTHER_STATUS_INDEX);
        let Some(slot) = self.by_status.get(index) else { return };

        let counter = slot.get_or_init(|| {
            let label =
                if index == OTHER_STATUS_INDEX { "other".to_owned() } else { status.to_string() };
            counter!("kvstore_requests_total", "operation" => self.name, "status" => label)
        });
        counter.increment(responses);
    }
}

fn describe() {
    describe_counter!(
        "kvstore_requests_total",
        "Completed HTTP requests. A series normally appears only after its first response. \
         However, some series exist from startup with the value 0, so that alerts can detect the \
         first error: status 503 for reads, and 503, 504 and 507 for writes."
    );
    describe_histogram!(
        "kvstore_request_duration_seconds",
        metrics::Unit::Seconds,
        "Time from receiving the request headers to sending the response headers."
    );
}
