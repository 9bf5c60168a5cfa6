//! `PassedOver`: the entries of the log that were decided on another state, and so changed nothing.
//!
//! An entry does not show that; only the state that it met does. So the state machine notes it with the data, and readers of the log ask here.

use std::collections::VecDeque;

use kvstore_storage::EngineError;
use kvstore_types::encoding::{Reader as _, Writer as _};
use parking_lot::Mutex;

use super::replica::Replica;

/// The name under which an engine keeps them: `known_from`, then the indexes, as LEB128.
const NAME: &str = "passed-over";
/// With more, the oldest is forgotten, and the changes up to it can't be read any more.
const INDEXES_MAX: usize = 256;

#[derive(Default)]
pub(crate) struct PassedOver(Mutex<Indexes>);

#[derive(Default)]
struct Indexes {
    /// From this index on the list is whole.
    known_from: u64,
    /// In rising order.
    list: VecDeque<u64>,
}

impl PassedOver {
    /// Reads what an engine keeps.
    pub(crate) fn load(&self, replica: &dyn Replica) -> Result<(), EngineError> {
        let Some(stored) = replica.meta(NAME)? else { return Ok(()) };
        let rest = &mut &stored[..];
        let mut indexes = Indexes { known_from: rest.take_varint()?, list: VecDeque::new() };
        while !rest.is_empty() {
            indexes.list.push_back(rest.take_varint()?);
        }
        *self.0.lock() = indexes;
        Ok(())
    }

    /// Notes the entry that is applied next. Gives the name and the value that the engine has to keep with it.
    pub(crate) fn add(&self, index: u64) -> (String, Vec<u8>) {
        let mut indexes = self.0.lock();
        indexes.list.push_back(index);
        if indexes.list.len() > INDEXES_MAX {
            indexes.known_from = indexes.list.pop_front().map_or(0, |oldest| oldest + 1);
        }
        let mut stored = Vec::new();
        stored.put_varint(indexes.known_from);
        indexes.list.iter().for_each(|index| stored.put_varint(*index));
        (NAME.to_owned(), stored)
    }

    /// The index of the last one.
    pub(crate) fn last(&self) -> Option<u64> {
        self.0.lock().list.back().copied()
    }

    /// Whether an applied entry took effect; `None` where that is forgotten.
    pub(crate) fn took_effect(&self, index: u64) -> Option<bool> {
        let indexes = self.0.lock();
        (index >= indexes.known_from).then(|| indexes.list.binary_search(&index).is_err())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_that_is_forgotten_is_not_taken_for_one_that_took_effect() {
        let passed_over = PassedOver::default();
        (0..=INDEXES_MAX as u64).for_each(|number| drop(passed_over.add(10 + 2 * number)));
        assert_eq!([9, 10, 11, 12].map(|index| passed_over.took_effect(index)), [None, None, Some(true), Some(false)]);
    }
}
