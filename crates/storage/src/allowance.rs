//! Memory reservations for an answer: each value's share of the budget is taken before the value is read.

use bytes::Bytes;
use kvstore_types::{
    Entry, Key, Patch, Value,
    limits::{INLINE_VALUE_BYTES_MAX, ITEM_OVERHEAD_BYTES, PAGE_BYTES_MAX},
};

use crate::{
    budget::{Budget, Held, Reservation},
    error::EngineError,
};

/// The share grows in steps, so that a page of many small entries does not ask the budget for each.
const STEP_BYTES: u64 = 16 << 10;
/// A large answer is written in pieces of this size, about.
const PIECE_BYTES: u64 = 64 << 10;

/// What an answer of several entries may take.
pub struct Allowance {
    share: Reservation,
    most: u64,
    /// Bytes of the values alone, and of all that the entries take.
    values: u64,
    entries: u64,
    values_max: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// With it the values would be more than an answer may hold.
    Full {
        limit: u64,
    },
    NoRoom,
}

impl From<Refusal> for EngineError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Full { limit } => Self::TooLarge { limit },
            Refusal::NoRoom => Self::NoRoom,
        }
    }
}

impl Allowance {
    /// For an answer that ends at the size of a page. Where memory is small, so that one answer does not take all of it, at a sixth of
    /// the budget.
    pub fn of(budget: &Budget) -> Self {
        let values_max = (PAGE_BYTES_MAX as u64).min(budget.limit() / 6);
        Self { share: budget.nothing(), most: most(budget), values: 0, entries: 0, values_max }
    }

    /// Bytes of values that it holds at most, unless the first alone has more.
    pub const fn values_max(&self) -> u64 {
        self.values_max
    }

    /// Takes room for an entry that is about to be read. The first value goes in whatever its size, so that paging gets on.
    pub fn take(&mut self, key: &Key, value_len: u64) -> Result<(), Refusal> {
        let values = self.values + value_len;
        if self.values > 0 && values > self.values_max {
            return Err(Refusal::Full { limit: self.values_max });
        }
        let entries =
            self.entries + key.as_bytes().len() as u64 + value_len + ITEM_OVERHEAD_BYTES as u64;
        // A value that lies apart is there twice while it is copied out of the engine.
        let copied = if value_len > INLINE_VALUE_BYTES_MAX as u64 { value_len } else { 0 };
        let needed = (entries + copied).min(self.most);
        if needed > self.share.bytes() && !self.share.set(needed.next_multiple_of(STEP_BYTES)) {
            return Err(Refusal::NoRoom);
        }
        (self.values, self.entries) = (values, entries);
        Ok(())
    }

    /// The same for an entry of a page, which ends before one that does not go in: `false` there.
    ///
    /// # Errors
    /// There is no room even for the first.
    pub fn take_for_page(&mut self, key: &Key, value_len: u64) -> Result<bool, EngineError> {
        match self.take(key, value_len) {
            Ok(()) => Ok(true),
            Err(refusal) if self.entries == 0 => Err(refusal.into()),
            Err(_) => Ok(false),
        }
    }

    /// What was read, with the share that it takes.
    pub fn hold<T>(mut self, value: T) -> Held<T> {
        settle(&mut self.share, self.entries);
        Held { value, share: self.share }
    }
}

/// Leaves a reservation what an answer takes until it is sent: all of it, and the piece that is being written.
fn settle(share: &mut Reservation, bytes: u64) {
    // Where that is more than was taken to read it, it is too little to ask again.
    let _ = share.set((bytes + bytes.min(PIECE_BYTES)).min(share.bytes()));
}

/// What one value takes at most, however large: a budget that is never quite free must not keep it from being read.
fn most(budget: &Budget) -> u64 {
    budget.limit() / 4 * 3
}

/// The share of a single value, taken before it is read. Values up to 4 KiB have none: asking would cost more than they take.
pub struct ValueShare(Option<Reservation>);

impl ValueShare {
    /// The access document takes none: slow clients that use the budget up must not keep a node from checking tokens.
    pub fn take(budget: &Budget, key: &Key, value_len: u64) -> Result<Self, EngineError> {
        if value_len <= INLINE_VALUE_BYTES_MAX as u64 || key.is_of_access_document() {
            return Ok(Self(None));
        }
        // It is there twice while it is copied out of the engine.
        budget
            .reserve((value_len * 2).min(most(budget)))
            .map(|share| Self(Some(share)))
            .ok_or(EngineError::NoRoom)
    }

    /// The value, which holds its share until it is sent.
    pub fn hold(self, value: Bytes) -> Bytes {
        let Some(mut share) = self.0 else { return value };
        settle(&mut share, value.len() as u64);
        share.hold(value)
    }
}

/// An entry that was read from a store which tells no size before: its value holds its share from here on.
pub fn hold_entry(budget: &Budget, mut entry: Entry) -> Result<Entry, EngineError> {
    if let Some(value) = entry.value.take() {
        entry.value = Some(ValueShare::take(budget, &entry.key, value.len() as u64)?.hold(value));
    }
    Ok(entry)
}

/// A value that a patch is made of: until it is dropped, it holds the memory that making the new one takes.
pub fn hold_for_patch(budget: &Budget, patch: &Patch, value: Value) -> Result<Value, EngineError> {
    let bytes = patch.memory_bytes(value.len() as u64);
    if bytes == 0 {
        return Ok(value);
    }
    let share = budget.reserve(bytes).ok_or(EngineError::NoRoom)?;
    Ok(value.keeping(share))
}
