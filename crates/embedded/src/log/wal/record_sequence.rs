//! Checks during recovery that each log record directly follows the previous one.
//!
//! The state (see `recovery.rs`) needs only the records that it does not contain.

use bytes::Bytes;

use super::{reader::RawWalRecord, record::RecordId};

#[derive(Debug)]
pub(super) struct RecordSequence {
    /// The last record that the state contains.
    pub(super) applied: RecordId,
    /// The last complete record in sequence, or `applied` if the log has no later record.
    pub(super) last: RecordId,
    /// The encoded commit record of `last` without its values, unless `last` is `applied`.
    pub(super) last_entry_headers: Option<Bytes>,
}

impl RecordSequence {
    pub(super) const fn after(applied: RecordId) -> Self {
        Self { applied, last: applied, last_entry_headers: None }
    }

    /// Accepts the next record if it is the successor of the previous one. Otherwise returns the
    /// reason why it is not.
    pub(super) fn accept(&mut self, record: RawWalRecord) -> Result<(), String> {
        let RawWalRecord { id, predecessor_incarnation, entry_headers, .. } = record;
        // The state already contains these records. A record with the number of `applied` but
        // another incarnation comes from a different history, so it must fail the checks below.
        if id.number < self.applied.number || id == self.applied {
            return Ok(());
        }

        if id.number != self.last.number + 1 {
            return Err(format!(
                "record {} follows record {}, so a log file is missing or was replaced",
                id.number, self.last.number
            ));
        }
        if predecessor_incarnation != self.last.incarnation {
            return Err(format!(
                "record {} does not continue from the previous record, so a log file was replaced",
                id.number
            ));
        }

        self.last = id;
        self.last_entry_headers = Some(entry_headers);
        Ok(())
    }
}
