//! Prometheus metrics of the API. Handles are kept, so that a request costs no look-up by name.
//!
//! A recorder must be installed before the app is built.

use std::{sync::OnceLock, time::Duration};

use http::StatusCode;
use metrics::{Counter, Histogram, counter, describe_counter, describe_histogram, histogram};

use crate::operation::Operation;

/// The statuses that answers have, most frequent first. Any other is counted as `other`.
const STATUSES: [u16; 24] = [
    200, 201, 204, 304, 404, 412, 400, 401, 403, 405, 408, 409, 410, 413, 415, 421, 422, 429, 431,
    500, 501, 503, 504, 507,
];

/// The statuses that alerts go by. Their series begin at 0, or `increase()` would not see the first answer.
const WRITE_ALERT_STATUSES: &[u16] = &[503, 504, 507];
const READ_ALERT_STATUSES: &[u16] = &[503];

/// Handles of one operation.
struct OperationMetrics {
    name: &'static str,
    duration: Histogram,
    /// Made when first needed, but for those that alerts go by: most pairs never occur.
    by_status: [OnceLock<Counter>; STATUSES.len() + 1],
}

/// Handles of all metrics of requests.
pub(crate) struct RequestMetrics {
    operations: Vec<OperationMetrics>,
}

impl RequestMetrics {
    pub(crate) fn new() -> Self {
        describe();
        let operations = Operation::ALL.iter().map(|operation| {
            let handles = OperationMetrics {
                name: operation.name(),
                duration: histogram!("kvstore_request_duration_seconds", "operation" => operation.name()),
                by_status: Default::default(),
            };
            let alert_statuses = match operation {
                operation if operation.is_write() => WRITE_ALERT_STATUSES,
                operation if operation.can_be_shed() => READ_ALERT_STATUSES,
                _ => &[],
            };
            alert_statuses.iter().for_each(|status| handles.count(*status, 0));
            handles
        });
        Self { operations: operations.collect() }
    }

    /// Counts an answer.
    pub(crate) fn record_response(
        &self,
        operation: Operation,
        status: StatusCode,
        elapsed: Duration,
    ) {
        let Some(handles) = self.operations.get(operation as usize) else { return };
        handles.duration.record(elapsed.as_secs_f64());
        handles.count(status.as_u16(), 1);
    }
}

impl OperationMetrics {
    fn count(&self, status: u16, responses: u64) {
        let index = STATUSES.iter().position(|known| *known == status);
        if let Some(slot) = self.by_status.get(index.unwrap_or(STATUSES.len())) {
            let label = || index.map_or_else(|| "other".to_owned(), |_| status.to_string());
            let register = || counter!("kvstore_requests_total", "operation" => self.name, "status" => label());
            slot.get_or_init(register).increment(responses);
        }
    }
}

fn describe() {
    describe_counter!(
        "kvstore_requests_total",
        "Completed HTTP requests. A series appears with its first response, but status 503 starts at 0 for reads and writes, and so do 504 and 507 for writes."
    );
    describe_histogram!(
        "kvstore_request_duration_seconds",
        metrics::Unit::Seconds,
        "Time from receiving the request headers to sending the response headers."
    );
}
