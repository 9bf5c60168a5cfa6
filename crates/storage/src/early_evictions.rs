//! Tells the operator when idempotency records are dropped before their time is up, because they
//! exceed their size limit. A late retry of such a write is applied again.
//!
//! Like the log and the metrics, the state belongs to the process, which runs one node.

use std::time::{Duration, Instant};

use kvstore_types::Timestamp;
use metrics::counter;
use parking_lot::Mutex;

use crate::limits::EVICTION_WARNING_INTERVAL;

static LAST_WARNING: Mutex<Option<Instant>> = Mutex::new(None);

/// Counts the records that one sweep has dropped early. A sweep that dropped none must call this
/// too, so that the metric exists before it first increases.
pub fn count(records: u64) {
    counter!("kvstore_idempotency_evictions_total").increment(records);
}

/// Warns that the records up to `newest_dropped` are gone. A busy store drops records in every
/// sweep, so the warning is not repeated within [`EVICTION_WARNING_INTERVAL`].
pub fn warn(newest_dropped: Timestamp, now: Timestamp) {
    if !claim_warning(&mut LAST_WARNING.lock(), Instant::now()) {
        return;
    }

    let kept_micros = now.as_micros().saturating_sub(newest_dropped.as_micros());
    let kept = Duration::from_micros(kept_micros.try_into().unwrap_or(0));
    tracing::warn!(
        kept_seconds = kept.as_secs(),
        "idempotency records are being dropped early, because those of 24 hours would exceed \
         1 GiB; a write that is retried after more than `kept_seconds` can be applied twice"
    );
}

/// Returns whether a warning is due, and notes its time if it is.
fn claim_warning(last_warning: &mut Option<Instant>, now: Instant) -> bool {
    let is_due = last_warning.is_none_or(|last| now - last >= EVICTION_WARNING_INTERVAL);
    if is_due {
        *last_warning = Some(now);
    }
    is_due
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_is_repeated_once_per_interval() {
        let start = Instant::now();
        let mut last_warning = None;

        let warnings = [0, 1, 2, 3, 4].map(|halves| {
            claim_warning(&mut last_warning, start + EVICTION_WARNING_INTERVAL / 2 * halves)
        });

        assert_eq!(warnings, [true, false, true, false, true]);
    }
}
