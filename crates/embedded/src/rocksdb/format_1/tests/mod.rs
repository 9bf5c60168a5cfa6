//! Tests that the engine converts intact format 1 databases and detects corrupt ones.

mod fixture;

use std::{fs, path::Path};

use kvstore_storage::MemoryPlan;
use kvstore_types::{Projection, Revision};
use rocksdb::{DB, WriteOptions};

use self::fixture::{CorruptLog, Format1Writer, ID, START, check, header, key};
use super::log;
use crate::{
    engine::Engine as _,
    read_tier::ReadTier,
    rocksdb::{
        column_families::{COLUMN_FAMILIES, ENTRIES, EXPIRY, column_family, flush},
        options::{SharedResources, sst_files::SstFileOptions, without_wal},
    },
    tables::layout::expiry_key,
};

#[test]
fn format_1_store_passes_check_and_opens_with_all_data() {
    let mut writer = Format1Writer::new(20);
    for (flushed, case) in [
        (None, "nothing flushed"),
        (Some(EXPIRY), "one column family flushed"),
        (Some(ENTRIES), "two column families flushed"),
    ] {
        if let Some(name) = flushed {
            writer.flush(name);
            writer.write();
        }
        let crashed = writer.crashed();
        assert_eq!(check(crashed.dir.path()), Vec::<String>::new(), "{case}");
        crashed.assert_opens_with(crashed.writes, case);
    }
    COLUMN_FAMILIES.iter().for_each(|name| writer.flush(name));
    writer.crashed().assert_opens_with(writer.writes, "everything flushed");
}

#[test]
fn interrupted_migration_is_completed() {
    let writer = Format1Writer::new(20);
    let crashed = writer.crashed();
    fs::write(crashed.dir.path().join("IDENTITY"), format!("kvstore format 2\n{ID}"))
        .expect("written");
    crashed.assert_opens_with(20, "before the log was replayed");
    let crashed = writer.crashed();
    fs::write(crashed.dir.path().join("IDENTITY"), format!("kvstore format 2\n{ID}"))
        .expect("written");
    let resources =
        SharedResources::new(MemoryPlan::from_mb(64), SstFileOptions::default()).expect("options");
    let db = DB::open_cf_descriptors(
        &resources.options,
        crashed.database(),
        resources.column_family_descriptors(),
    )
    .expect("the database should open");
    let expiry = column_family(&db, EXPIRY).expect("a column family");
    for number in [2, 4, 6] {
        let indexed = expiry_key(
            &key(number),
            Revision(number),
            header(number).expires_at.expect("an expiry time"),
        );
        db.put_cf_opt(expiry, indexed, [u8::from(number == 6)], &without_wal()).expect("written");
    }
    flush(&db, true).expect("flushed");
    drop(db);
    crashed.assert_opens_with(20, "with a part of the index converted");
}

#[test]
fn torn_last_write_is_quarantined() {
    let writer = Format1Writer::new(12);
    // Each case corrupts only the last record, which is over 25,000 bytes long.
    let torn: [(&str, CorruptLog); 3] = [
        ("the file ends inside the record", |log, end| log.truncate(end - 10)),
        ("the end of the record is zeroed", |log, end| log[end - 8_000..].fill(0)),
        ("a sector was not written", |log, end| log[end - 8_192..end - 7_680].fill(0)),
    ];
    for (case, tear) in torn {
        let crashed = writer.crashed();
        crashed.corrupt_log(0, tear);
        crashed.assert_opens_with(11, case);
        let quarantine_dir = crashed.dir.path().join("damaged/db-000001");
        assert_eq!(
            fs::read_dir(&quarantine_dir).expect("a quarantine directory").count(),
            1,
            "{case}"
        );
    }
}

/// RocksDB silently drops everything after corruption.
#[test]
fn log_with_records_after_corruption_is_rejected() {
    let writer = Format1Writer::new(31);
    let corruptions: [(&str, CorruptLog); 3] = [
        ("a flipped bit in the second to last write", |log, end| log[end - 2_000] ^= 1),
        ("a flipped bit in the middle", |log, end| log[end / 2] ^= 1),
        ("a block of zeros", |log, _| log[32_768..65_536].fill(0)),
    ];
    for (case, corrupt) in corruptions {
        let crashed = writer.crashed();
        crashed.corrupt_log(0, corrupt);
        crashed.assert_is_rejected(case);
        let recovered = {
            let resources =
                SharedResources::new(MemoryPlan::from_mb(64), SstFileOptions::default())
                    .expect("options");
            let db = DB::open_cf_descriptors_read_only(
                &resources.options,
                crashed.database(),
                resources.column_family_descriptors(),
                false,
            )
            .expect("readable");
            (1..=31).filter(|number| db.get(key(*number)).expect("readable").is_some()).count()
                as u64
        };
        assert!(recovered < 31, "{case}: the corruption should lose writes");
        crashed.assert_accepts_loss(recovered, case);
        assert_eq!(
            fs::read_dir(crashed.dir.path().join("damaged/db-000001"))
                .expect("a quarantine directory")
                .count(),
            1,
            "{case}"
        );
    }
}

#[test]
fn deleted_or_emptied_log_file_is_detected() {
    let mut writer = Format1Writer::new(10);
    writer.flush(EXPIRY);
    (0..10).for_each(|_| writer.write());
    for emptied in [true, false] {
        let lose = |log: &Path| {
            if emptied { fs::write(log, "") } else { fs::remove_file(log) }.expect("lost")
        };
        let case = if emptied { "emptied" } else { "deleted" };
        let crashed = writer.crashed();
        let logs = crashed.logs();
        assert_eq!(logs.len(), 2, "{logs:?}");
        lose(&logs[0]);
        crashed.assert_is_rejected(&format!("the first log file was {case}"));
        // RocksDB's manifest does not track the last log file.
        let crashed = writer.crashed();
        writer.mark(&crashed);
        lose(&crashed.logs()[1]);
        crashed.assert_is_rejected(&format!("the last log file was {case}"));
        crashed.assert_accepts_loss(10, &format!("the last log file was {case}"));
    }
}

/// All readable data is served, as it would be from a format 2 database.
#[test]
fn corrupt_sst_file_is_reported_and_other_data_is_readable() {
    let mut writer = Format1Writer::new(20);
    COLUMN_FAMILIES.iter().for_each(|name| writer.flush(name));
    writer.write();
    let crashed = writer.crashed();
    let sst_files = fs::read_dir(crashed.database())
        .expect("a directory")
        .map(|file| file.expect("a file").path());
    let sst_files: Vec<_> = sst_files
        .filter(|path| path.extension().is_some_and(|extension| extension == "sst"))
        .collect();
    let largest = sst_files
        .iter()
        .max_by_key(|path| fs::metadata(path).expect("a size").len())
        .expect("an SST file");
    let mut bytes = fs::read(largest).expect("readable");
    bytes[100] ^= 1;
    fs::write(largest, bytes).expect("writable");
    for _ in 0..2 {
        let engine = crashed.open().expect("the store should open");
        assert!(engine.corruption().is_some(), "the corruption should be reported");
        let found = engine
            .get(&key(21), Projection::Full, START, ReadTier::Disk)
            .expect("the entry is in an intact file");
        assert_eq!(found.map(|entry| entry.header), Some(header(21)));
    }
}

/// The first fragment of a record can be empty or too short to hold the sequence number.
#[test]
fn parses_records_that_start_at_the_end_of_a_block() {
    let writer = Format1Writer::new(1);
    let (path, entries) = (
        writer.dir.path().join("db-000001"),
        column_family(&writer.db, ENTRIES).expect("a column family"),
    );
    let mut synced = WriteOptions::default();
    synced.set_sync(true);
    for left in 0..30 {
        let end = log::read(&log::files(&path).expect("readable")[0], 0).expect("readable").end;
        // The overhead is 7 bytes per fragment header, 12 for the batch header, and 8 for a put
        // with this key and length in the default column family.
        let filler = 2 * (32 << 10) - end % (32 << 10) - left - 7 - 7 - 12 - 8;
        for bytes in [filler, 100] {
            writer
                .db
                .put_cf_opt(
                    entries,
                    "key",
                    vec![7; usize::try_from(bytes).expect("small")],
                    &synced,
                )
                .expect("written");
            let contents =
                log::read(&log::files(&path).expect("readable")[0], 0).expect("readable");
            assert_eq!(
                contents.last,
                writer.db.latest_sequence_number(),
                "{left} bytes remain in the block"
            );
            assert_eq!(contents.end, contents.written_until, "{left} bytes remain in the block");
            if bytes == filler {
                assert_eq!(
                    (contents.end + left) % (32 << 10),
                    0,
                    "the record should end at the intended offset"
                );
            }
        }
    }
}
