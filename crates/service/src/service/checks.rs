//! Checks the values and TTLs that clients write, and the size of their reads, against the
//! service's limits. `item` is the index of a batch item, which an error reports.

use std::ops::RangeInclusive;

use kvstore_storage::{RejectionReason, StoreError, limits::CLOCK_TOLERANCE_MICROS};
use kvstore_structures::{ServiceError, check_inline_head};
use kvstore_types::{CollectionKind, Consistency, Key, Projection, Timestamp, Ttl, Value};

use super::Service;

/// The size of the largest chunk in which a value is sent.
const SENT_CHUNK_BYTES_MAX: u64 = 64 << 10;

impl Service {
    /// Checks a value that a client wants to store. In particular, a client must not be able to
    /// copy or forge a reference to the parts of a collection.
    pub(crate) fn check_value(
        &self,
        value: &Value,
        item: Option<usize>,
    ) -> Result<(), ServiceError> {
        self.check_value_size(value.len(), item)?;

        let Some(kind) = CollectionKind::of(value.media_type.as_ref()) else { return Ok(()) };
        check_inline_head(kind, &value.bytes).map_err(|reason| ServiceError::InvalidCollection {
            reason: format!("{reason}; add elements with the elements endpoint instead"),
            item,
        })
    }

    pub(crate) fn check_value_size(
        &self,
        bytes: usize,
        item: Option<usize>,
    ) -> Result<(), ServiceError> {
        if bytes <= self.limits.value_bytes_max {
            return Ok(());
        }
        Err(ServiceError::ValueTooLarge { bytes, limit: self.limits.value_bytes_max, item })
    }

    /// Checks that a write would not vanish at once, although its client expects it to stay.
    ///
    /// # Errors
    /// Fails if the TTL is a deadline that has passed on the store clock but not on the system clock.
    pub fn check_ttl(&self, ttl: Option<Ttl>, item: Option<usize>) -> Result<(), ServiceError> {
        let Some(deadline) = ttl.and_then(Ttl::deadline) else { return Ok(()) };
        let Some(passed) = self.passed_only_in_store() else { return Ok(()) };
        if !passed.contains(&deadline) {
            return Ok(());
        }

        let ahead_micros = passed.end().as_micros().saturating_sub(passed.start().as_micros());
        Err(ServiceError::ExpiryPassed { ahead_seconds: ahead_micros / 1_000_000, item })
    }

    /// Returns the times that have passed only on the store clock, if that clock is clearly ahead
    /// of the system clock.
    pub(crate) fn passed_only_in_store(&self) -> Option<RangeInclusive<Timestamp>> {
        let system_time = self.now();
        let store_time = self.store_clock();

        let ahead_micros = store_time.as_micros().saturating_sub(system_time.as_micros());
        (ahead_micros > CLOCK_TOLERANCE_MICROS).then_some(system_time.next()..=store_time)
    }

    /// Replaces "out of memory" with a permanent error if the values of these keys would not fit
    /// even on an idle server.
    pub(crate) async fn classify_read_error(
        &self,
        error: ServiceError,
        keys: &[Key],
    ) -> ServiceError {
        if keys.len() < 2 || error.reason() != Some(RejectionReason::MemoryFull) {
            return error;
        }

        // Reads may use three quarters of the budget. Compare against only five eighths, because
        // each value needs some memory in addition to the bytes that are counted below.
        let limit = self.budget().limit() / 8 * 5;
        let mut total = 0;
        let mut largest = 0;
        for key in keys {
            let Ok(entry) = self.store.read(key, Projection::Header, Consistency::Stale).await
            else {
                break;
            };
            let length = entry.map_or(0, |entry| entry.header.value_len);

            // A value exists twice while it is being read, and one chunk of up to 64 KiB exists
            // twice while it is being sent.
            total += length + length.min(SENT_CHUNK_BYTES_MAX);
            largest = length.max(largest);
            if total + largest > limit {
                return StoreError::TooLarge { limit }.into();
            }
        }
        error
    }
}
