//! Lets the reads of scripts share their round trips to a remote store.
//!
//! A script names most of its keys only while it runs, so it would wait for each of them in turn
//! while it holds its locks. Instead, the view makes a *guess*, which is that an unread key or index
//! entry is missing. After the group's transactions have run, one read verifies all guesses. If one
//! was wrong, the run is discarded, and the next run starts with the entries that are known by then.
//! A job queue on PostgreSQL needs this.
//!
//! The pages of collections are never guessed, because they always exist.

use foldhash::HashMap;
use kvstore_storage::{Reservation, Store, StoreError};
use kvstore_types::{Consistency, Entry, Key, Projection, Timestamp};

use super::{part_cache::PartCache, slots::Slots};
use crate::{
    hidden::part_keys::{is_index_entry, is_part},
    limits::{GUESSED_VALUE_BYTES_MAX, GuessAllowance, RETAINED_READ_KEYS_MAX},
};

/// The guesses of one run, and the entries that earlier runs have read.
#[derive(Default)]
pub(super) struct Guesses {
    known: HashMap<Key, Option<Entry>>,
    /// Each guessed key, with the part of its entry that the transactions would have read.
    unverified: HashMap<Key, Projection>,
    allowance: GuessAllowance,
    /// The number of guesses that the running transaction may still make.
    remaining: usize,
    /// Whether a transaction has stopped early, so that the run is useless even if its guesses hold.
    is_cut_short: bool,
}

/// How a view gets an entry that it has not read.
pub(super) enum Lookup {
    Known(Option<Entry>),
    GuessedMissing,
    /// The transaction must stop, so that its guesses so far are verified.
    OutOfGuesses,
    MustRead,
}

impl Guesses {
    pub(super) fn after(known: HashMap<Key, Option<Entry>>) -> Self {
        Self { known, ..Self::default() }
    }

    pub(super) const fn allow(&mut self, allowance: GuessAllowance) {
        self.allowance = allowance;
    }

    pub(super) const fn allowance(&self) -> GuessAllowance {
        self.allowance
    }

    pub(super) const fn begin_transaction(&mut self) {
        self.remaining = self.allowance.keys;
    }

    pub(super) const fn are_allowed(&self) -> bool {
        self.allowance.keys > 0
    }

    /// Returns whether the run cannot be used before it has been verified.
    pub(super) fn need_verification(&self) -> bool {
        self.is_cut_short || !self.unverified.is_empty()
    }

    pub(super) const fn cut_short(&mut self) {
        self.is_cut_short = true;
    }

    /// Returns the entry that an earlier run has read for a key, which is `Some(None)` if the key was
    /// missing.
    pub(super) fn known_entry(&self, key: &Key) -> Option<Option<&Entry>> {
        self.known.get(key).map(Option::as_ref)
    }

    pub(super) fn look_up(&mut self, key: &Key, projection: Projection) -> Lookup {
        match self.known.get(key) {
            Some(Some(Entry { value: None, .. })) if projection == Projection::Full => {
                return Lookup::MustRead;
            }
            Some(entry) => return Lookup::Known(entry.clone()),
            None => {}
        }

        let may_be_missing = !is_part(key.as_str()) || is_index_entry(key.as_str());
        if !may_be_missing || !self.are_allowed() {
            return Lookup::MustRead;
        }
        let Some(remaining) = self.remaining.checked_sub(1) else { return Lookup::OutOfGuesses };

        self.remaining = remaining;
        self.unverified.insert(key.clone(), projection);
        Lookup::GuessedMissing
    }

    /// Records that a transaction would have read the value of a key, if that key is guessed.
    pub(super) fn record_value_use(&mut self, key: &Key) {
        if let Some(projection) = self.unverified.get_mut(key) {
            *projection = Projection::Full;
        }
    }

    /// Ends the run, and keeps the entries and parts that it has really read.
    pub(super) fn finish(self, slots: &Slots, mut parts: PartCache, now: Timestamp) -> GuessedRun {
        let Self { mut known, unverified, is_cut_short, .. } = self;
        for slot in slots.iter().filter(|slot| slot.was_read()) {
            if !unverified.contains_key(slot.key()) {
                known.insert(slot.key().clone(), slot.entry().cloned());
            }
        }
        for key in unverified.keys() {
            parts.remove(key);
        }

        let reads = EarlierReads { known, parts, now, reservations: Vec::new() };
        GuessedRun { reads, unverified, is_cut_short }
    }
}

/// A run whose results must not be used before [`Self::verify`] has accepted them.
pub struct GuessedRun {
    reads: EarlierReads,
    unverified: HashMap<Key, Projection>,
    is_cut_short: bool,
}

pub enum Verification {
    Right,
    Wrong(Box<EarlierReads>),
    /// The read has failed, possibly because of a key that the transactions would never have used.
    Failed,
}

impl GuessedRun {
    pub async fn verify(mut self, store: &dyn Store) -> Verification {
        let keys: Vec<Key> = self.unverified.keys().cloned().collect();
        if self.read(store, &keys, Projection::Header).await.is_err() {
            return Verification::Failed;
        }

        let any_exists = keys.iter().any(|key| matches!(self.reads.known.get(key), Some(Some(_))));
        if !self.is_cut_short && !any_exists {
            return Verification::Right;
        }

        // After an error, the next run reads each large value when it needs it.
        let _ = self.read(store, &self.wanted_large_values(), Projection::Full).await;
        Verification::Wrong(Box::new(self.reads))
    }

    /// Adds entries to the known ones. A read of headers also returns the small values.
    async fn read(
        &mut self,
        store: &dyn Store,
        keys: &[Key],
        projection: Projection,
    ) -> Result<(), StoreError> {
        for keys in keys.chunks(RETAINED_READ_KEYS_MAX) {
            let value_count = if projection == Projection::Full { keys.len() } else { 0 };
            let read =
                store.read_values_and_headers(keys, value_count, Consistency::Linearizable).await?;

            self.reads.known.extend(keys.iter().cloned().zip(read.value));
            self.reads.reservations.push(read.reservation);
        }
        Ok(())
    }

    /// Returns the guessed keys whose values are needed but were too large for the first read.
    fn wanted_large_values(&self) -> Vec<Key> {
        let mut keys = Vec::new();
        let mut bytes = 0;
        for (key, projection) in &self.unverified {
            if *projection == Projection::Full
                && let Some(Some(Entry { value: None, header, .. })) = self.reads.known.get(key)
                && bytes + header.value_len <= GUESSED_VALUE_BYTES_MAX
            {
                bytes += header.value_len;
                keys.push(key.clone());
            }
        }
        keys
    }
}

/// What a discarded run leaves to the next one.
pub struct EarlierReads {
    pub(super) known: HashMap<Key, Option<Entry>>,
    pub(super) parts: PartCache,
    /// The time of the discarded run. At the current time, a known entry might have expired.
    pub(super) now: Timestamp,
    pub(super) reservations: Vec<Reservation>,
}

impl EarlierReads {
    /// Keeps the memory of the declared keys' entries reserved for the next run.
    pub fn keep(&mut self, reservations: &mut Vec<Reservation>) {
        self.reservations.append(reservations);
    }
}
