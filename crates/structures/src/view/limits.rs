//! The limits and the memory that the transactions of a view share.
//!
//! Other transactions may have used up a limit. Reaching one therefore makes the transactions of a
//! group run again separately. The memory of a view is charged in three ways:
//!
//! - Admission control has already reserved memory for the slots of an ordinary request.
//! - A value above `INLINE_VALUE_BYTES_MAX` carries its own reservation.
//! - Further slots and their small values add up in `unreserved_bytes`, and are reserved together.

use bytes::Bytes;
use kvstore_storage::{Budget, RejectionReason, Reservation, StoreError};
use kvstore_types::{
    Key,
    limits::{INLINE_VALUE_BYTES_MAX, ITEM_OVERHEAD_BYTES, TRANSACTION_ITEMS_MAX},
};

use super::{
    slots::{Slots, WrittenSize},
    source::ViewSource,
};
use crate::{
    ServiceError,
    limits::{MESSAGES_MAX, UNRESERVED_BYTES_MAX},
    view_error::ViewError,
};

pub(super) struct ViewLimits {
    budget: Budget,
    value_bytes_max: usize,
    written_bytes_max: usize,
    /// The memory of undeclared keys and of parts that has not been reserved yet.
    unreserved_bytes: usize,
    reservations: Vec<Reservation>,
    /// The number of Pub/Sub messages that have been published, which gives each a distinct key.
    messages: usize,
    /// Whether a transaction has a bulk delete, or has reached a limit.
    needs_own_commit: bool,
}

impl ViewLimits {
    #[inline(always)]
    pub(super) fn new(source: &ViewSource) -> Self {
        Self {
            budget: source.budget.clone(),
            value_bytes_max: source.value_bytes_max,
            written_bytes_max: source.written_bytes_max,
            unreserved_bytes: 0,
            reservations: Vec::new(),
            messages: 0,
            needs_own_commit: false,
        }
    }

    pub(super) const fn budget(&self) -> &Budget {
        &self.budget
    }

    pub(super) const fn value_bytes_max(&self) -> usize {
        self.value_bytes_max
    }

    pub(super) const fn needs_own_commit(&self) -> bool {
        self.needs_own_commit
    }

    pub(super) const fn require_own_commit(&mut self) {
        self.needs_own_commit = true;
    }

    /// Records that the view has too many keys, and returns the error for that.
    pub(super) const fn too_many_keys(&mut self) -> ViewError {
        self.needs_own_commit = true;
        ViewError::TooManyKeys
    }

    #[inline]
    pub(super) fn check_written(&mut self, written: WrittenSize) -> Result<(), ViewError> {
        if written.keys > TRANSACTION_ITEMS_MAX {
            return Err(self.too_many_keys());
        }
        if written.bytes > self.written_bytes_max {
            self.needs_own_commit = true;
            return Err(ViewError::TooManyBytes(self.written_bytes_max));
        }
        Ok(())
    }

    /// Raises the limit on written bytes, and returns the old limit.
    pub(super) const fn allow_extra_bytes(&mut self, bytes: usize) -> usize {
        let limit = self.written_bytes_max;
        self.written_bytes_max = limit.saturating_add(bytes);
        limit
    }

    pub(super) const fn restore_written_bytes_max(&mut self, limit: usize) {
        self.written_bytes_max = limit;
    }

    /// Returns the number of the next message, or `None` if there are too many.
    pub(super) fn next_message(&mut self) -> Option<usize> {
        let number = self.messages;
        self.messages += 1;
        (number < MESSAGES_MAX).then_some(number)
    }

    pub(super) fn reserve(
        &mut self,
        slots: &Slots,
        bytes: usize,
    ) -> Result<Reservation, ServiceError> {
        if let Some(reservation) = self.budget.reserve(bytes as u64) {
            return Ok(reservation);
        }

        // The memory of the other transactions in the view may be the cause.
        self.needs_own_commit = true;

        let limit = self.budget.limit() / 2;
        let needed_bytes = slots.memory_bytes() + bytes;
        if needed_bytes as u64 > limit {
            Err(StoreError::TooLarge { limit }.into())
        } else {
            Err(RejectionReason::MemoryFull.into())
        }
    }

    pub(super) const fn check_value_size(&self, bytes: usize) -> Result<(), ServiceError> {
        let limit = self.value_bytes_max;
        if bytes > limit {
            Err(ServiceError::ValueTooLarge { bytes, limit, item: None })
        } else {
            Ok(())
        }
    }

    /// Checks the size of a new value and reserves memory for it.
    pub(super) fn admit(&mut self, slots: &Slots, value: Bytes) -> Result<Bytes, ServiceError> {
        self.check_value_size(value.len())?;
        self.reserve_if_large(slots, value)
    }

    /// Attaches a reservation to a large value, which lasts until the value is dropped.
    pub(super) fn reserve_if_large(
        &mut self,
        slots: &Slots,
        value: Bytes,
    ) -> Result<Bytes, ServiceError> {
        if value.len() <= INLINE_VALUE_BYTES_MAX {
            return Ok(value);
        }
        Ok(self.reserve(slots, value.len())?.attach(value))
    }

    /// Charges the memory budget for a slot that admission control has not reserved memory for,
    /// such as an undeclared key or a part. A large value is not counted here, because it has its
    /// own reservation.
    pub(super) fn charge_slot(
        &mut self,
        slots: &Slots,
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
            let reservation = self.reserve(slots, self.unreserved_bytes)?;
            self.reservations.push(reservation);
            self.unreserved_bytes = 0;
        }
        Ok(())
    }

    /// Like [`Self::charge_slot`], for the original name of a shortened key.
    pub(super) fn charge_name(
        &mut self,
        slots: &Slots,
        key: &Key,
        name_bytes: usize,
    ) -> Result<(), ServiceError> {
        self.unreserved_bytes += name_bytes;
        self.charge_slot(slots, key, None)
    }

    /// Keeps the reservation of a read for as long as the view has its entries.
    pub(super) fn keep(&mut self, reservation: Reservation) {
        self.reservations.push(reservation);
    }

    pub(super) fn take_reservations(&mut self) -> Vec<Reservation> {
        std::mem::take(&mut self.reservations)
    }
}
