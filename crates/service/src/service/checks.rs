//! Checks the values and TTLs that clients write against the service's limits. `item` is the index of
//! a batch item, which an error reports.

use std::ops::RangeInclusive;

use kvstore_storage::limits::CLOCK_TOLERANCE_MICROS;
use kvstore_structures::{ServiceError, check_inline_head};
use kvstore_types::{CollectionKind, Timestamp, Ttl, Value};

use super::Service;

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
}
