//! The undo log that implements the nested savepoints of a transaction. It has at most one record
//! per key and open savepoint, however often the transaction overwrites the key.

use super::{KeySlot, PendingWrite, WriteHistory};

#[derive(Default)]
pub(super) struct UndoLog {
    records: Vec<UndoRecord>,
    /// The number of open savepoints.
    depth: u32,
}

/// The state of a slot before its first change under a savepoint.
struct UndoRecord {
    slot: usize,
    change: PendingWrite,
    history: WriteHistory,
    saved_at_depth: u32,
}

/// An open savepoint, which is the index of its first record.
pub(super) struct UndoPosition(usize);

impl UndoLog {
    pub(super) const fn begin(&mut self) -> UndoPosition {
        self.depth += 1;
        UndoPosition(self.records.len())
    }

    /// Replaces the pending write of a slot.
    pub(super) fn replace(&mut self, slots: &mut [KeySlot], index: usize, change: PendingWrite) {
        let Some(slot) = slots.get_mut(index) else { return };
        let history = slot.history;
        slot.history.add(&change);
        let previous = std::mem::replace(&mut slot.change, change);
        let saved_at_depth = std::mem::replace(&mut slot.saved_at_depth, self.depth);

        let is_first_change = saved_at_depth != self.depth;
        if is_first_change {
            self.records.push(UndoRecord {
                slot: index,
                change: previous,
                history,
                saved_at_depth,
            });
        }
    }

    /// Keeps the changes since the innermost savepoint. The enclosing savepoint inherits the
    /// records of the slots that it has not saved yet.
    pub(super) fn release(&mut self, UndoPosition(start): UndoPosition, slots: &mut [KeySlot]) {
        self.depth -= 1;

        // Each slot has one record here, so `swap_remove` may change their order.
        let mut index = start;
        while let Some(record) = self.records.get(index) {
            if let Some(slot) = slots.get_mut(record.slot) {
                slot.saved_at_depth = self.depth;
            }

            let is_saved_by_enclosing = record.saved_at_depth == self.depth;
            if is_saved_by_enclosing {
                self.records.swap_remove(index);
            } else {
                index += 1;
            }
        }
    }

    /// Undoes the changes since the innermost savepoint.
    pub(super) fn roll_back(&mut self, UndoPosition(start): UndoPosition, slots: &mut [KeySlot]) {
        self.depth -= 1;
        for record in self.records.drain(start..) {
            if let Some(slot) = slots.get_mut(record.slot) {
                slot.change = record.change;
                slot.history = record.history;
                slot.saved_at_depth = record.saved_at_depth;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use kvstore_types::Key;

    use super::*;
    use crate::TransactionValue;

    /// Compares every sequence of eight steps with a model that copies all slots at each savepoint.
    #[test]
    fn nested_savepoints_match_full_copies() {
        for sequence in 0..5_u32.pow(8) {
            let mut slots = ["a", "b"].map(|name| KeySlot::new(Key::new(name).unwrap()));
            let (mut log, mut open, mut expected) = (UndoLog::default(), Vec::new(), [None; 2]);
            for step in 0..8_u8 {
                match sequence / 5_u32.pow(step.into()) % 5 {
                    index @ (0 | 1) => {
                        let bytes = vec![step].into();
                        let value = TransactionValue { bytes, ..TransactionValue::default() };
                        log.replace(&mut slots, index as usize, PendingWrite::Put(value));
                        expected[index as usize] = Some(step);
                    }
                    2 => open.push((log.begin(), expected)),
                    3 if let Some((savepoint, _)) = open.pop() => {
                        log.release(savepoint, &mut slots)
                    }
                    4 if let Some((savepoint, before)) = open.pop() => {
                        log.roll_back(savepoint, &mut slots);
                        expected = before;
                    }
                    _ => {}
                }
                let found = slots.each_ref().map(|slot| Some(slot.change.value()?.bytes[0]));
                assert_eq!(found, expected, "sequence {sequence}, step {step}");
                assert!(log.records.len() <= slots.len() * open.len(), "sequence {sequence}");
            }
        }
    }
}
