//! Checks that the log that startup would replay is intact and contains all acknowledged writes.

use std::{fmt::Display, io, path::Path};

use kvstore_storage::Position;

use super::state::IntegrityCheck;
use crate::{
    engine::durable::read_only::ReadOnlyDatabase,
    log::{
        commit_record::CommitRecord,
        wal::{WalRecovery, mark::StoredHighWaterMark},
    },
    rocksdb::{format_1, storage::RocksStorage},
};

impl IntegrityCheck<'_> {
    /// Checks the write-ahead log, and records the position at which the data ends.
    pub(super) fn check_log(
        &mut self,
        opened: &ReadOnlyDatabase<RocksStorage>,
        high_water_mark: Option<&StoredHighWaterMark>,
    ) {
        // An unreadable position is reported separately.
        let Ok(end) = opened.applied_position() else { return };

        let missing = high_water_mark.and_then(|mark| mark.describe_missing(end));
        self.check_log_tail(&opened.log, missing);
        self.check_log_records(&opened.log);

        if end.position != Position::default() {
            self.summary.position = Some(end.position);
        }
    }

    /// Checks RocksDB's own log in a format 1 database.
    pub(super) fn check_format_1_log(&mut self, database: &Path, store: &str) {
        let recovered = self.db.latest_sequence_number();
        let remainder = match format_1::inspect_logs(database, store, recovered) {
            Ok(remainder) => remainder,
            Err(error) => return self.finding("the log", None, error.to_string()),
        };

        if let Some(missing) = remainder.missing {
            let message = format!("acknowledged writes are missing: {missing}");
            return self.finding("the log", None, message);
        }

        for format_1::TornTail { file, from } in remainder.torn {
            self.note_torn_write(format_args!("{} from offset {from} on", file.display()));
        }
    }

    /// Reports how the log ends. `missing` describes the acknowledged writes that it lacks, if any.
    fn check_log_tail(&mut self, log: &WalRecovery, missing: Option<String>) {
        let Some(corruption) = log.corruption() else {
            if let Some(missing) = missing {
                self.finding(
                    "the end",
                    None,
                    format!("acknowledged writes are missing: {missing}"),
                );
            }
            return;
        };

        if let Some(missing) = missing {
            self.finding("the log", None, format!("it is damaged: {corruption}; {missing}"));
        } else if corruption.has_later_records {
            self.finding("the log", None, format!("it is damaged: {corruption}"));
        } else {
            self.note_torn_write(corruption);
        }
    }

    /// Decodes and counts each record that startup would replay.
    fn check_log_records(&mut self, log: &WalRecovery) {
        let replayed = log.replay(|record| {
            self.summary.items += 1;
            self.summary.bytes += (record.entry_headers.len() + record.values.len()) as u64;
            if let Err(error) = CommitRecord::decode(&record.entry_headers, record.values) {
                self.finding("the log", None, format!("record {}: {error}", record.id.number));
            }
            io::Result::Ok(())
        });

        if let Err(error) = replayed {
            self.finding("the log", None, error.to_string());
        }
    }

    fn note_torn_write(&mut self, location: impl Display) {
        self.observer.note(format!(
            "the log ends in a write that was cut off, as a crash leaves it before it is \
             acknowledged; the next start sets it aside: {location}"
        ));
    }
}
