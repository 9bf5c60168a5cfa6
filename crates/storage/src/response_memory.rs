//! Memory reservations for an answer: each value's share of the budget is taken before the value is read.

use bytes::Bytes;
use kvstore_types::{
    Entry, Key, Patch, Value,
    limits::{INLINE_VALUE_BYTES_MAX, ITEM_OVERHEAD_BYTES, PAGE_BYTES_MAX},
};

use crate::{
    budget::{Budget, Reservation, Reserved},
    error::EngineError,
};

/// The share grows in steps, so that a page of many small entries does not ask the budget for each.
const STEP_BYTES: u64 = 16 << 10;
/// A large answer is written in pieces of this size, about.
const CHUNK_BYTES: u64 = 64 << 10;

/// What an answer of several entries may take.
pub struct ResponseReservation {
    reservation: Reservation,
    reservation_max: u64,
    /// Bytes of the values alone, and of all that the entries take.
    value_bytes: u64,
    entry_bytes: u64,
    values_max: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReserveError {
    /// With it the values would be more than an answer may hold.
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
    /// For an answer that ends at the size of a page. Where memory is small, so that one answer does not take all of it, at a sixth of
    /// the budget.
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

    /// Bytes of values that it holds at most, unless the first alone has more.
    pub const fn values_max(&self) -> u64 {
        self.values_max
    }

    /// Takes room for an entry that is about to be read. The first value goes in whatever its size, so that paging gets on.
    pub fn reserve(&mut self, key: &Key, value_len: u64) -> Result<(), ReserveError> {
        let value_bytes = self.value_bytes + value_len;
        if self.value_bytes > 0 && value_bytes > self.values_max {
            return Err(ReserveError::ResponseTooLarge { limit: self.values_max });
        }
        let entry_bytes =
            self.entry_bytes + key.as_bytes().len() as u64 + value_len + ITEM_OVERHEAD_BYTES as u64;
        // A value that lies apart is there twice while it is copied out of the engine.
        let copied = if value_len > INLINE_VALUE_BYTES_MAX as u64 { value_len } else { 0 };
        let needed = (entry_bytes + copied).min(self.reservation_max);
        if needed > self.reservation.bytes()
            && !self.reservation.resize(needed.next_multiple_of(STEP_BYTES))
        {
            return Err(ReserveError::OutOfMemory);
        }
        (self.value_bytes, self.entry_bytes) = (value_bytes, entry_bytes);
        Ok(())
    }

    /// The same for an entry of a page, which ends before one that does not go in: `false` there.
    ///
    /// # Errors
    /// There is no room even for the first.
    pub fn reserve_for_page(&mut self, key: &Key, value_len: u64) -> Result<bool, EngineError> {
        match self.reserve(key, value_len) {
            Ok(()) => Ok(true),
            Err(error) if self.entry_bytes == 0 => Err(error.into()),
            Err(_) => Ok(false),
        }
    }

    /// What was read, with the share that it takes.
    pub fn attach<T>(mut self, value: T) -> Reserved<T> {
        shrink_for_sending(&mut self.reservation, self.entry_bytes);
        Reserved { value, reservation: self.reservation }
    }
}

/// Leaves a reservation what an answer takes until it is sent: all of it, and the piece that is being written.
fn shrink_for_sending(reservation: &mut Reservation, bytes: u64) {
    // Where that is more than was taken to read it, it is too little to ask again.
    let _ = reservation.resize((bytes + bytes.min(CHUNK_BYTES)).min(reservation.bytes()));
}

/// What one value takes at most, however large: a budget that is never quite free must not keep it from being read.
fn reservation_max(budget: &Budget) -> u64 {
    budget.limit() / 4 * 3
}

/// The share of a single value, taken before it is read. Values up to 4 KiB have none: asking would cost more than they take.
pub struct ValueReservation(Option<Reservation>);

impl ValueReservation {
    /// The access document takes none: slow clients that use the budget up must not keep a node from checking tokens.
    pub fn reserve(budget: &Budget, key: &Key, value_len: u64) -> Result<Self, EngineError> {
        if value_len <= INLINE_VALUE_BYTES_MAX as u64 || key.is_of_access_document() {
            return Ok(Self(None));
        }
        // It is there twice while it is copied out of the engine.
        budget
            .reserve((value_len * 2).min(reservation_max(budget)))
            .map(|reservation| Self(Some(reservation)))
            .ok_or(EngineError::OutOfMemory)
    }

    /// The value, which holds its share until it is sent.
    pub fn attach(self, value: Bytes) -> Bytes {
        let Some(mut reservation) = self.0 else { return value };
        shrink_for_sending(&mut reservation, value.len() as u64);
        reservation.attach(value)
    }
}

/// An entry that was read from a store which tells no size before: its value holds its share from here on.
pub fn reserve_for_entry(budget: &Budget, mut entry: Entry) -> Result<Entry, EngineError> {
    if let Some(value) = entry.value.take() {
        entry.value =
            Some(ValueReservation::reserve(budget, &entry.key, value.len() as u64)?.attach(value));
    }
    Ok(entry)
}

/// A value that a patch is made of: until it is dropped, it holds the memory that making the new one takes.
pub fn reserve_for_patch(
    budget: &Budget,
    patch: &Patch,
    value: Value,
) -> Result<Value, EngineError> {
    let bytes = patch.memory_bytes(value.len() as u64);
    if bytes == 0 {
        return Ok(value);
    }
    let reservation = budget.reserve(bytes).ok_or(EngineError::OutOfMemory)?;
    Ok(value.keeping(reservation))
}
