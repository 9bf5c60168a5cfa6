//! Tests the parts of the log that startup does not need: applied records, empty segments, and
//! changes retained for watchers.

use super::*;

/// Corruption in a record that was already flushed must not prevent startup.
#[test]
fn corruption_in_applied_records_is_skipped() {
    let test_log = TestLog::new();
    let mut log = test_log.open();
    let mut ends = vec![log.current.offset];
    for _ in 0..12 {
        let (entry_headers, values) = contents(log.next().number);
        log.append(&entry_headers, values.iter()).expect("appended");
        ends.push(log.current.offset);
    }
    let (path, incarnation) = (log.current.prepared.name.path.clone(), log.incarnation);
    drop(log);
    let intact = fs::read(&path).expect("readable");
    let offset = |record: usize| usize::try_from(ends[record]).expect("small");
    // Eight records are applied. Corrupt the first one, one in the middle, several, the last one,
    // and all of them.
    for (from, to) in [(0, 0), (2, 2), (3, 6), (7, 7), (0, 7)] {
        for what in ["a bit of the header", "the last byte", "all of it"] {
            let mut bytes = intact.clone();
            let (begin, end) = (offset(from), offset(to + 1));
            match what {
                "a bit of the header" => bytes[begin + 20] ^= 1,
                "the last byte" => bytes[end - 9] ^= 1,
                _ => bytes[begin..end].fill(0),
            }
            fs::write(&path, &bytes).expect("writable");
            let recovery =
                WalRecovery::read(&test_log.path(), STORE, RecordId { number: 8, incarnation })
                    .expect("readable");
            assert!(
                recovery.corruption().is_none(),
                "{what}, records {from} to {to}: {:?}",
                recovery.corruption()
            );
            let mut replayed = Vec::new();
            let read = recovery.replay(|record| {
                replayed.push(record.id.number);
                io::Result::Ok(())
            });
            read.expect("readable");
            assert_eq!(replayed, [9, 10, 11, 12], "{what}, records {from} to {to}");
        }
    }
    // Corruption in a record that must be replayed is detected.
    let mut bytes = intact;
    bytes[offset(8) + 20] ^= 1;
    fs::write(&path, &bytes).expect("writable");
    let recovery = WalRecovery::read(&test_log.path(), STORE, RecordId { number: 8, incarnation })
        .expect("readable");
    assert!(
        recovery.corruption().is_some_and(|corruption| corruption.has_later_records),
        "record 9 is corrupt"
    );
}

/// If empty segments were quarantined, each torn write would also move a preallocated 64 MiB
/// segment to the quarantine directory.
#[test]
fn empty_segments_are_not_quarantined() {
    let test_log = TestLog::new();
    test_log.append(3);
    let (path, end) = test_log.newest();
    fs::OpenOptions::new()
        .write(true)
        .open(&path)
        .expect("writable")
        .set_len(end as u64 - 8)
        .expect("cut");
    let next = SegmentName::new(&test_log.path(), STORE, 99);
    next.create(STORE).expect("a prepared segment").set_len(1 << 20).expect("zeros");
    let recovery = test_log.read();
    assert!(recovery.corruption().is_some(), "the last record should be torn");
    recovery.truncate(&test_log.dir.path().join("damaged")).expect("cut");
    assert!(!next.path.exists(), "the empty segment should be deleted");
    assert_eq!(
        fs::read_dir(test_log.dir.path().join("damaged")).expect("a directory").count(),
        1,
        "only the torn write should be quarantined"
    );
}

/// A startup with a clock that is days ahead must not delete the retained changes.
#[test]
fn system_date_does_not_affect_segment_age() {
    let test_log = TestLog::new();
    for _ in 0..3 {
        test_log.append(2);
    }
    for name in segment::list(&test_log.path(), STORE).expect("a directory") {
        let file = fs::File::options().write(true).open(&name.path).expect("writable");
        file.set_modified(std::time::SystemTime::UNIX_EPOCH).expect("an old date");
    }
    let before = segment::list(&test_log.path(), STORE).expect("a directory").len();
    let mut log = test_log.open();
    log.purge(6, &ChangeRetention::default(), 0);
    assert!(log.stats().bytes() < 10_000, "{} bytes for six small records", log.stats().bytes());
    log.purge(6, &ChangeRetention::default(), 1);
    drop(log);
    let after = segment::list(&test_log.path(), STORE).expect("a directory").len();
    assert_eq!(
        after, before,
        "the oldest segment should be deleted to free space, and a new one created"
    );
}
