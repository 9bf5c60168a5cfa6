//! The steps with which a view begins and ends a run on [guesses](super::guesses).

use std::time::Duration;

use kvstore_types::Key;

use super::{
    TransactionView, ViewError,
    guesses::{EarlierReads, GuessedRun, Guesses},
    part_cache::PartCache,
};
use crate::limits::GuessAllowance;

impl TransactionView {
    /// Returns whether the view may guess. Its transactions must then postpone every effect outside
    /// the view until they have their final result.
    #[must_use]
    pub fn may_guess(&self) -> bool {
        self.reader.guesses().is_some_and(Guesses::are_allowed)
    }

    /// Returns `None` unless what the view has returned so far may rest on a wrong guess. Otherwise it
    /// returns how long a script may continue, because a wrong guess can lead it into an endless loop.
    #[must_use]
    pub fn time_after_guess(&self) -> Option<Duration> {
        let guesses = self.reader.guesses().filter(|guesses| guesses.need_verification())?;
        Some(self.time_limits().inline * guesses.allowance().time)
    }

    /// Discards a run that may guess, and returns the error that ends the closure. After a few such
    /// runs, the transaction runs on a view that does not guess.
    pub fn cut_run_short(&mut self) -> ViewError {
        self.reader.cut_run_short()
    }

    /// Lets each transaction guess, if reads are round trips.
    pub fn allow_guesses(&mut self, allowance: GuessAllowance) {
        // A snapshot holds a connection, and the verification would not read from it.
        if !self.reader.reads_locally() && !self.reader.has_snapshot() {
            self.reader.guesses_mut().get_or_insert_default().allow(allowance);
        }
    }

    /// Fills an empty view with the entries of a discarded run.
    pub fn resume<'a>(
        &mut self,
        reads: EarlierReads,
        declared_keys: impl Iterator<Item = &'a Key>,
    ) {
        let EarlierReads { mut known, parts, now, reservations } = reads;
        self.now = now;
        for entry in known.values().flatten() {
            self.advance_time(entry.header.updated_at);
        }

        self.part_cache = parts;
        for reservation in reservations {
            self.keep_reservation(reservation);
        }

        for key in declared_keys {
            if let Some(entry) = known.remove(key) {
                self.insert(key, entry);
            }
        }
        *self.reader.guesses_mut() = Some(Box::new(Guesses::after(known)));
    }

    pub(super) fn take_guessed_run(&mut self) -> Option<Box<GuessedRun>> {
        let guesses = self.reader.guesses_mut().take_if(|guesses| guesses.need_verification())?;
        let mut parts = std::mem::take(&mut self.part_cache);
        if self.validation.has_failed() {
            // The run has seen two states of a key, and the pages may belong to the earlier one.
            parts = PartCache::default();
        }
        Some(Box::new(guesses.finish(&self.slots, parts, self.now)))
    }
}
