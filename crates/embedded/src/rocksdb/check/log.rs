//! Checks that the log that startup would replay is intact and contains all acknowledged writes.

use std::{fmt::Display, io, path::Path};

use kvstore_storage::Position;
use rocksdb::DB;

use super::report::CheckReport;
use crate::{
    engine::durable::read_only::ReadOnlyDatabase,
    log::{
        commit_record::CommitRecord,
        wal::{WalRecovery, mark::StoredHighWaterMark},
    },
    rocksdb::{format_1, storage::RocksStorage},
};

/// Checks the write-ahead log, and records the position at which the data ends.
pub(super) fn check_log(
    report: &mut CheckReport<'_>,
    opened: &ReadOnlyDatabase<RocksStorage>,
    high_water_mark: Option<&StoredHighWaterMark>,
) {
    // An unreadable position is reported separately.
    let Ok(end) = opened.applied_position() else { return };

    let missing = high_water_mark.and_then(|mark| mark.describe_missing(end));
    check_log_tail(report, &opened.log, missing);
    check_log_records(report, &opened.log);

    if end.position != Position::default() {
        report.set_position(end.position);
    }
}

/// Checks RocksDB's own log in a format 1 database.
pub(super) fn check_format_1_log(
    db: &DB,
    report: &mut CheckReport<'_>,
    database: &Path,
    store: &str,
) {
    let recovered = db.latest_sequence_number();
    let remainder = match format_1::inspect_logs(database, store, recovered) {
        Ok(remainder) => remainder,
        Err(error) => return report.finding("the log", None, error.to_string()),
    };

    if let Some(missing) = remainder.missing {
        let message = format!("acknowledged writes are missing: {missing}");
        return report.finding("the log", None, message);
    }

    for format_1::TornTail { file, from } in remainder.torn {
        note_torn_write(report, format_args!("{} from offset {from} on", file.display()));
    }
}

/// Reports how the log ends. `missing` describes the acknowledged writes that it lacks, if any.
fn check_log_tail(report: &mut CheckReport<'_>, log: &WalRecovery, missing: Option<String>) {
    let Some(corruption) = log.corruption() else {
        if let Some(missing) = missing {
            report.finding("the end", None, format!("acknowledged writes are missing: {missing}"));
        }
        return;
    };

    if let Some(missing) = missing {
        report.finding("the log", None, format!("it is damaged: {corruption}; {missing}"));
    } else if corruption.has_later_records {
        report.finding("the log", None, format!("it is damaged: {corruption}"));
    } else {
        note_torn_write(report, corruption);
    }
}

/// Decodes and counts each record that startup would replay.
fn check_log_records(report: &mut CheckReport<'_>, log: &WalRecovery) {
    let replayed = log.replay(|record| {
        report.count(record.entry_headers.len() + record.values.len());
        if let Err(error) = CommitRecord::decode(&record.entry_headers, record.values) {
            report.finding("the log", None, format!("record {}: {error}", record.id.number));
        }
        io::Result::Ok(())
    });

    if let Err(error) = replayed {
        report.finding("the log", None, error.to_string());
    }
}

fn note_torn_write(report: &mut CheckReport<'_>, location: impl Display) {
    report.note(format!(
        "the log ends in a write that was cut off, as a crash leaves it before it is \
         acknowledged; the next start sets it aside: {location}"
    ));
}
