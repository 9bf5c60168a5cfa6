//! Checks that the log that startup would replay is intact and contains all acknowledged writes.

use std::{fmt::Display, io};

use kvstore_storage::Position;

use super::report::CheckReport;
use crate::{
    engine::durable::read_only::ReadOnlyDatabase,
    log::{
        commit_record::CommitRecord,
        wal::{WalRecovery, mark::StoredHighWaterMark},
    },
    rocksdb::{format_1::Format1Inspection, storage::RocksStorage},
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

/// Reports the state of RocksDB's own log.
pub(super) fn report_rocksdb_log(report: &mut CheckReport<'_>, inspection: &Format1Inspection) {
    if let Some(problem) = &inspection.log_problem {
        report.finding("the log", None, problem);
    }
    for location in &inspection.torn_writes {
        note_torn_write(report, location);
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
