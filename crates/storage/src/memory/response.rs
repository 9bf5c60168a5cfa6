//! Memory reservations for responses. Memory for each value is reserved from the budget before the
//! value is read.
//!
//! A reservation is largest during the read, because a large value is then in memory twice.
//! `attach` shrinks it to the response plus one output chunk, which stays reserved until the
//! response has been sent. For example, a value of 1 MiB reserves 2 MiB and keeps 1 MiB + 64 KiB.

use kvstore_types::{
    Key,
    limits::{INLINE_VALUE_BYTES_MAX, ITEM_OVERHEAD_BYTES, PAGE_BYTES_MAX},
};

use crate::{
    error::EngineError,
    memory::budget::{Budget, Reservation, ReservedRead},
};

/// A reservation grows in steps of this size, so that a page of many small entries does not update
/// the budget for every entry.
const STEP_BYTES: u64 = 16 << 10;
/// The approximate size of the chunks in which a large response is written.
const CHUNK_BYTES: u64 = 64 << 10;

/// Tracks and limits the memory used by a response with several entries.
pub struct ResponseReservation {
    reservation: Reservation,
    /// The most memory that `reserve` asks for, even if the entries need more.
    reservation_max: u64,
    /// The total size of the values only, which `values_max` limits.
    value_bytes: u64,
    /// The total size of the values, the keys and the overhead of each entry.
    entry_bytes: u64,
    values_max: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReserveError {
    /// Adding the value would exceed the size limit of a response.
    ResponseTooLarge {
        limit: u64,
    },
    OutOfMemory,
}

impl From<ReserveError> for EngineError {
    fn from(error: ReserveError) -> Self {
        match error {
            ReserveError::ResponseTooLarge { limit } => Self::TooLarge { limit },
            ReserveError::OutOfMemory => Self::OutOfMemory,
        }
    }
}

impl ResponseReservation {
    /// Creates a reservation for one response. Its values are limited to the maximum page size or
    /// to a sixth of the budget, whichever is smaller, so that one response cannot exhaust a small
    /// budget.
    pub fn new(budget: &Budget) -> Self {
        let values_max = (PAGE_BYTES_MAX as u64).min(budget.limit() / 6);
        Self {
            reservation: budget.empty_reservation(),
            reservation_max: reservation_max(budget),
            value_bytes: 0,
            entry_bytes: 0,
            values_max,
        }
    }

    /// Returns the limit on the total size of the values. Only the first value may exceed it.
    pub const fn values_max(&self) -> u64 {
        self.values_max
    }

    /// Reserves memory for an entry that is about to be read. The first value is exempt from the
    /// response size limit, so that pagination always makes progress.
    pub fn reserve(&mut self, key: &Key, value_len: u64) -> Result<(), ReserveError> {
        let value_bytes = self.value_bytes + value_len;
        let is_first_value = self.value_bytes == 0;
        if !is_first_value && value_bytes > self.values_max {
            return Err(ReserveError::ResponseTooLarge { limit: self.values_max });
        }

        let entry_bytes =
            self.entry_bytes + key.as_bytes().len() as u64 + value_len + ITEM_OVERHEAD_BYTES as u64;
        // A large value that is stored separately is in memory twice while it is copied out of the
        // storage engine.
        let copied = if value_len > INLINE_VALUE_BYTES_MAX as u64 { value_len } else { 0 };
        let needed = (entry_bytes + copied).min(self.reservation_max);

        if needed > self.reservation.bytes() {
            let has_grown = self.reservation.resize(needed.next_multiple_of(STEP_BYTES));
            if !has_grown {
                return Err(ReserveError::OutOfMemory);
            }
        }

        self.value_bytes = value_bytes;
        self.entry_bytes = entry_bytes;
        Ok(())
    }

    /// Reserves memory for an entry of a page. Returns `false` if the entry does not fit, in which
    /// case the page must end before it.
    ///
    /// # Errors
    /// Fails if there is not enough memory for even the first entry.
    pub fn reserve_for_page(&mut self, key: &Key, value_len: u64) -> Result<bool, EngineError> {
        let is_first_entry = self.entry_bytes == 0;
        match self.reserve(key, value_len) {
            Ok(()) => Ok(true),
            Err(error) if is_first_entry => Err(error.into()),
            Err(_) => Ok(false),
        }
    }

    /// Attaches the reservation to the data that was read.
    pub fn attach<T>(mut self, value: T) -> ReservedRead<T> {
        shrink_for_sending(&mut self.reservation, self.entry_bytes);
        ReservedRead { value, reservation: self.reservation }
    }
}

/// Shrinks a reservation to what a response needs until it is sent, which is its own size plus one
/// output chunk.
pub(crate) fn shrink_for_sending(reservation: &mut Reservation, bytes: u64) {
    let output_chunk = bytes.min(CHUNK_BYTES);
    let needed = bytes + output_chunk;

    // Never grow the reservation here. If the response needs more than is reserved, the difference
    // is too small to justify another request to the budget.
    let _ = reservation.resize(needed.min(reservation.bytes()));
}

/// Returns the maximum size of one reservation. A value that needs more memory reserves only this
/// much. The budget is rarely completely free, so without this cap a very large value could never
/// be read.
pub(crate) fn reservation_max(budget: &Budget) -> u64 {
    budget.limit() / 4 * 3
}
