//! Limits the size of a view's values, and charges the memory budget for the data in the view.
//!
//! A *view* holds the reads and pending writes of one or more transactions (*jobs*), with one
//! *slot* for each key. Its memory is charged in three ways:
//!
//! - Admission control has already reserved memory for the slots of an ordinary request.
//! - A value above `INLINE_VALUE_BYTES_MAX` carries its own reservation.
//! - Further slots and their small values add up in `unreserved_bytes`, and are reserved together.

use bytes::Bytes;
use kvstore_storage::{RejectionReason, Reservation, StoreError};
use kvstore_types::{
    Key,
    limits::{INLINE_VALUE_BYTES_MAX, ITEM_OVERHEAD_BYTES},
};

use super::TransactionView;
use crate::{ServiceError, limits::UNRESERVED_BYTES_MAX};

impl TransactionView {
    /// Reserves memory for data that the transaction builds.
    ///
    /// # Errors
    /// Fails if the memory budget is exhausted. The error is permanent if this transaction needs
    /// most of the budget, because a retry would fail too.
    pub fn reserve(&mut self, bytes: usize) -> Result<Reservation, ServiceError> {
        if let Some(reservation) = self.resources.budget.reserve(bytes as u64) {
            return Ok(reservation);
        }

        // The memory of the other jobs in the view may be the cause, so the jobs of a shared view
        // must run again separately.
        self.needs_own_commit = true;

        let limit = self.resources.budget.limit() / 2;
        let needed_bytes = self.memory_bytes() + bytes;
        if needed_bytes as u64 > limit {
            Err(StoreError::TooLarge { limit }.into())
        } else {
            Err(RejectionReason::MemoryFull.into())
        }
    }

    /// Returns the approximate memory that the view's entries and pending writes use.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.bytes_read() + self.written_bytes + self.slots.len() * ITEM_OVERHEAD_BYTES
    }

    /// Checks that a value or an element of a collection does not exceed `max_value_bytes`.
    ///
    /// # Errors
    /// Fails if it is too large.
    pub const fn check_value_size(&self, bytes: usize) -> Result<(), ServiceError> {
        let limit = self.resources.value_bytes_max;
        if bytes > limit {
            Err(ServiceError::ValueTooLarge { bytes, limit, item: None })
        } else {
            Ok(())
        }
    }

    /// Checks the size of a new value and reserves memory for it.
    pub(super) fn admit(&mut self, value: Bytes) -> Result<Bytes, ServiceError> {
        self.check_value_size(value.len())?;
        self.reserve_if_large(value)
    }

    /// Attaches a reservation to a large value, which lasts until the value is dropped.
    pub(super) fn reserve_if_large(&mut self, value: Bytes) -> Result<Bytes, ServiceError> {
        if value.len() <= INLINE_VALUE_BYTES_MAX {
            return Ok(value);
        }
        Ok(self.reserve(value.len())?.attach(value))
    }

    /// Charges the memory budget for a slot that admission control has not reserved memory for,
    /// such as an undeclared key or a part. A large value is not counted here, because it has its
    /// own reservation.
    pub(super) fn charge_slot(
        &mut self,
        key: &Key,
        value: Option<&Bytes>,
    ) -> Result<(), ServiceError> {
        self.unreserved_bytes += ITEM_OVERHEAD_BYTES.max(key.as_bytes().len());
        if let Some(value) = value
            && value.len() <= INLINE_VALUE_BYTES_MAX
        {
            self.unreserved_bytes += value.len();
        }

        // Small amounts are collected, so that not every slot needs a reservation.
        if self.unreserved_bytes >= UNRESERVED_BYTES_MAX {
            let reservation = self.reserve(self.unreserved_bytes)?;
            self.reservations.push(reservation);
            self.unreserved_bytes = 0;
        }
        Ok(())
    }
}
