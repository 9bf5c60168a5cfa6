//! Tests the log in isolation. Records must be replayed intact, and any corruption of the files
//! must be either detected or harmless.

use std::{
    fs,
    path::{Path, PathBuf},
};

use proptest::prelude::*;
use tempfile::TempDir;

use super::{tail::len_without_trailing_zeros, *};

mod not_replayed;

const STORE: &str = "0123456789abcdef0123456789abcdef";

struct TestLog {
    dir: TempDir,
}

/// Returns the contents of the test record with this number.
fn contents(number: u64) -> (Vec<u8>, Vec<Bytes>) {
    let entry_headers = format!("heads of record {number}").into_bytes();
    (
        entry_headers,
        (0..number % 4)
            .map(|value| Bytes::from(vec![value as u8 + 1; 9 * value as usize]))
            .collect(),
    )
}

impl TestLog {
    fn new() -> Self {
        Self { dir: TempDir::new().expect("a directory") }
    }

    fn path(&self) -> PathBuf {
        self.dir.path().join("wal")
    }

    fn read(&self) -> WalRecovery {
        WalRecovery::read(&self.path(), STORE, RecordId::default()).expect("readable")
    }

    /// Opens the log the way startup does.
    fn open(&self) -> WriteAheadLog {
        let recovery = self.read();
        recovery.truncate(&self.dir.path().join("damaged")).expect("cut");
        WriteAheadLog::open(&self.path(), STORE, &recovery).expect("a log")
    }

    /// Opens the log, appends records, and leaves it as a killed process would.
    fn append(&self, count: u64) -> &Self {
        let mut log = self.open();
        for _ in 0..count {
            let (entry_headers, values) = contents(log.next().number);
            log.append(&entry_headers, values.iter()).expect("appended");
        }
        self
    }

    /// Returns the newest segment and the length of its written part.
    fn newest(&self) -> (PathBuf, usize) {
        let names = segment::list(&self.path(), STORE).expect("a directory");
        let path = names.into_iter().next_back().expect("a segment").path;
        let end = len_without_trailing_zeros(&fs::read(&path).expect("readable"));
        (path, end)
    }
}

/// Replays the log, checks that each record matches what was written, and returns the number of
/// records.
fn replayed(recovery: &WalRecovery) -> u64 {
    let mut last = 0;
    let read = recovery.replay(|record| {
        last += 1;
        assert_eq!(record.id.number, last);
        let (entry_headers, values) = contents(last);
        assert_eq!(
            (&record.entry_headers[..], &record.values[..]),
            (&entry_headers[..], &values.concat()[..]),
            "record {last}"
        );
        io::Result::Ok(())
    });
    read.expect("readable");
    last
}

#[test]
fn records_replay_in_order_across_restarts() {
    let test_log = TestLog::new();
    assert_eq!(replayed(&test_log.read()), 0, "the directory does not exist yet");
    for round in 1..=5 {
        test_log.append(3);
        let recovery = test_log.read();
        assert!(recovery.corruption().is_none(), "{:?}", recovery.corruption());
        assert_eq!((replayed(&recovery), recovery.last().0.number), (3 * round, 3 * round));
    }
    let later =
        WalRecovery::read(&test_log.path(), STORE, test_log.read().last().0).expect("readable");
    assert_eq!(replayed(&later), 0, "the state already contains every record");
}

#[test]
fn full_segment_is_rotated_and_deleted_when_obsolete() {
    let test_log = TestLog::new();
    let value = Bytes::from(vec![7; 30 << 20]);
    let mut log = test_log.open();
    for _ in 0..4 {
        log.append(b"", std::iter::once(&value)).expect("appended");
    }
    let larger = Bytes::from(vec![8; SEGMENT_BYTES as usize + 1]);
    log.append(b"larger than a segment", std::iter::once(&larger)).expect("appended");
    log.append(b"after", std::iter::empty()).expect("appended");
    let mut lengths = Vec::new();
    let read = test_log.read().replay(|record| {
        lengths.push(record.values.len());
        io::Result::Ok(())
    });
    read.expect("readable");
    assert_eq!(lengths, [30 << 20, 30 << 20, 30 << 20, 30 << 20, larger.len(), 0]);
    let before = segment::list(&test_log.path(), STORE).expect("a directory").len();
    let everything = ChangeRetention { bytes: 1 << 40, ..ChangeRetention::default() };
    log.purge(4, &everything, 0);
    assert_eq!(
        segment::list(&test_log.path(), STORE).expect("a directory").len(),
        before,
        "the segments should be retained for watchers"
    );
    log.purge(4, &ChangeRetention { bytes: 0, ..everything }, 0);
    drop(log);
    let left = segment::list(&test_log.path(), STORE).expect("a directory");
    assert!(left.len() < before, "{left:?}");
    let after = WalRecovery::read(
        &test_log.path(),
        STORE,
        RecordId { number: 4, incarnation: test_log.incarnation_of(4) },
    )
    .expect("readable");
    assert_eq!((after.last().0.number, after.corruption().map(ToString::to_string)), (6, None));
}

impl TestLog {
    /// Returns the incarnation ID of record `number`, as stored in its successor.
    fn incarnation_of(&self, number: u64) -> u64 {
        for name in segment::list(&self.path(), STORE).expect("a directory") {
            let mut reader = reader::SegmentReader::open(&name).expect("readable");
            while let Ok(record) = reader.next().expect("readable") {
                if record.id.number == number + 1 {
                    return record.predecessor_incarnation;
                }
            }
        }
        panic!("record {number} has no successor")
    }
}

/// If zero-filling fails on a full disk, it must not later resume over records that were appended
/// in between.
#[test]
fn failed_zero_fill_does_not_overwrite_later_records() {
    let test_log = TestLog::new();
    let mut log = test_log.open();
    log.current.zero_fills = true;
    let path = log.current.prepared.name.path.clone();
    // A read-only file makes zero-filling fail, as a full disk would.
    let writable =
        std::mem::replace(&mut log.current.prepared.file, fs::File::open(path).expect("readable"));
    log.current.allocate(4096).expect("space for just the record");
    log.current.prepared.file = writable;
    assert!(
        log.current.prepared.zeros_until >= log.current.offset + 4096,
        "zero-filling would resume at {}",
        log.current.prepared.zeros_until
    );
}

/// Asserts that recovery of a corrupted log either finds all `total` acknowledged records or can
/// detect the loss. Finding fewer than `total` records counts as detection, because a real startup
/// learns `total` from the high-water mark.
fn assert_complete_or_detected(recovery: &WalRecovery, total: u64, context: &str) {
    let last = replayed(recovery);
    assert_eq!(last, recovery.last().0.number, "{context}");
    let is_detected = last < total
        || recovery.corruption().is_some_and(|corruption| corruption.has_later_records);
    assert!(is_detected || last == total, "{context}: {last} records");
    if recovery.corruption().is_some_and(|corruption| !corruption.has_later_records) {
        assert_eq!(last, total - 1, "{context}: only the last record may look like a torn write");
    }
}

#[test]
fn every_flipped_byte_is_detected_or_harmless() {
    let test_log = TestLog::new();
    test_log.append(5);
    let (path, end) = test_log.newest();
    let intact = fs::read(&path).expect("readable");
    for offset in 0..end {
        let mut bytes = intact.clone();
        bytes[offset] ^= 1 << (offset % 8);
        fs::write(&path, bytes).expect("writable");
        assert_complete_or_detected(&test_log.read(), 5, &format!("byte {offset} of {end}"));
    }
}

#[test]
fn truncated_log_recovers_to_last_complete_record() {
    let test_log = TestLog::new();
    test_log.append(5);
    let (path, end) = test_log.newest();
    let intact = fs::read(&path).expect("readable");
    let mut last = 0;
    for length in 0..=end + 7 {
        fs::write(&path, &intact[..length]).expect("writable");
        let recovery = test_log.read();
        assert!(replayed(&recovery) >= last, "length {length}");
        last = replayed(&recovery);
        assert!(
            recovery.corruption().is_none_or(|corruption| !corruption.has_later_records),
            "length {length}: {:?}",
            recovery.corruption()
        );
    }
    assert_eq!(last, 5);
}

/// After a power loss, any subset of the sectors of an unsynced write may be missing.
#[test]
fn torn_last_record_is_truncated_and_quarantined() {
    const SECTOR: usize = 512;
    let test_log = TestLog::new();
    let mut log = test_log.open();
    for number in 1..=2 {
        let (entry_headers, values) = contents(number);
        log.append(&entry_headers, values.iter()).expect("appended");
    }
    let start = log.current.offset as usize;
    // The value contains records of this same log, as a stored copy of the log would.
    let copy = Bytes::from(
        fs::read(&log.current.prepared.name.path).expect("readable")[..start].repeat(20),
    );
    log.append(b"torn", [copy.clone(), Bytes::from(vec![1; 900])].iter()).expect("appended");
    drop(log);
    let (path, end) = test_log.newest();
    let intact = fs::read(&path).expect("readable");
    let sectors = (start / SECTOR..=end / SECTOR).collect::<Vec<_>>();
    for lost in 1..1_u64 << sectors.len().min(8) {
        let mut bytes = intact.clone();
        for (bit, sector) in sectors.iter().enumerate().filter(|(bit, _)| lost >> bit & 1 == 1) {
            let from = (sector * SECTOR).max(start);
            assert!(bit < 8);
            bytes[from..(sector + 1) * SECTOR].fill(0);
        }
        fs::write(&path, &bytes).expect("writable");
        let recovery = test_log.read();
        assert_eq!(
            recovery.last().0.number,
            if bytes == intact { 3 } else { 2 },
            "sectors {lost:b}"
        );
        assert!(
            recovery.corruption().is_none_or(|corruption| !corruption.has_later_records),
            "sectors {lost:b}: {:?}",
            recovery.corruption()
        );
    }
    let quarantine_dir = test_log.dir.path().join("damaged");
    assert_eq!(
        test_log.append(1).read().last().0.number,
        3,
        "the log should continue after the last complete record"
    );
    assert_eq!(replayed(&test_log.read()), 3);
    assert_eq!(
        fs::read_dir(quarantine_dir).expect("a directory").count(),
        1,
        "the torn write should be quarantined"
    );
}

#[test]
fn impossible_segment_number_is_an_error() {
    let test_log = TestLog::new();
    test_log.append(1);
    fs::write(test_log.path().join(format!("{}.log", u64::MAX)), b"").expect("written");
    assert!(WalRecovery::read(&test_log.path(), STORE, RecordId::default()).is_err());
}

#[test]
fn missing_or_foreign_segments_are_detected() {
    let test_log = TestLog::new();
    for _ in 0..4 {
        test_log.append(2);
    }
    let names = segment::list(&test_log.path(), STORE).expect("a directory");
    let [first, second, third, last] = &names[..] else { panic!("{names:?}") };
    let other = TestLog::new();
    let foreign =
        WalRecovery::read(&other.path(), "another", RecordId::default()).expect("readable");
    WriteAheadLog::open(&other.path(), "another", &foreign)
        .expect("a log")
        .append(b"x", std::iter::empty())
        .expect("appended");
    let foreign = fs::read(SegmentName::new(&other.path(), "another", 1).path).expect("readable");
    let assert_detected = |path: &Path, with: Option<&[u8]>, reason: &str| {
        let intact = fs::read(path).expect("readable");
        with.map_or_else(|| fs::remove_file(path), |with| fs::write(path, with))
            .expect("the file should be replaced");
        let recovery = test_log.read();
        let corruption = recovery.corruption().map(ToString::to_string).unwrap_or_default();
        assert!(
            corruption.contains(reason)
                && recovery.corruption().is_some_and(|corruption| corruption.has_later_records),
            "{reason}: {corruption}"
        );
        fs::write(path, intact).expect("the file should be restored");
        assert_eq!(replayed(&test_log.read()), 8);
    };
    assert_detected(&first.path, None, "record 3 follows record 0");
    assert_detected(&second.path, None, "record 5 follows record 2");
    assert_detected(&second.path, Some(b""), "record 5 follows record 2");
    let swapped = fs::read(&last.path).expect("readable");
    assert_detected(&third.path, Some(&swapped), "it was renamed");
    assert_detected(&last.path, Some(&foreign), "the store another");
}

/// A corruption of the log files. Indexes and offsets wrap around to fit the actual files.
#[derive(Debug, Clone)]
enum WalCorruption {
    Flip { file: usize, place: usize, mask: u8 },
    Truncate { file: usize, length: usize },
    Zeros { file: usize, from: usize, length: usize },
    Copy { file: usize, from: usize, length: usize, to: (usize, usize) },
    Swap(usize, usize),
    Remove(usize),
}

fn any_corruption() -> impl Strategy<Value = WalCorruption> {
    let (file, place) = (any::<usize>(), any::<usize>());
    let length = 0..600_usize;
    prop_oneof![
        (file, place, 1..=u8::MAX).prop_map(|(file, place, mask)| WalCorruption::Flip {
            file,
            place,
            mask
        }),
        (file, place).prop_map(|(file, length)| WalCorruption::Truncate { file, length }),
        (file, place, length.clone()).prop_map(|(file, from, length)| WalCorruption::Zeros {
            file,
            from,
            length
        }),
        (file, place, length, (file, place))
            .prop_map(|(file, from, length, to)| WalCorruption::Copy { file, from, length, to }),
        (file, file).prop_map(|(one, other)| WalCorruption::Swap(one, other)),
        file.prop_map(WalCorruption::Remove),
    ]
}

impl WalCorruption {
    fn apply(&self, files: &mut [Vec<u8>]) {
        let count = files.len();
        match *self {
            Self::Flip { file, place, mask } => {
                let file = &mut files[file % count];
                let length = file.len().max(1);
                file.get_mut(place % length).into_iter().for_each(|byte| *byte ^= mask);
            }
            Self::Truncate { file, length } => {
                let file = &mut files[file % count];
                file.truncate(length % (file.len() + 1));
            }
            Self::Zeros { file, from, length } => {
                let file = &mut files[file % count];
                let from = from % (file.len() + 1);
                file[from..].iter_mut().take(length).for_each(|byte| *byte = 0);
            }
            Self::Copy { file, from, length, to: (to, at) } => {
                let from_file = &files[file % count];
                let chunk: Vec<_> = from_file[from % (from_file.len() + 1)..]
                    .iter()
                    .copied()
                    .take(length)
                    .collect();
                let to = &mut files[to % count];
                let at = at % (to.len() + 1);
                to.resize(to.len().max(at + chunk.len()), 0);
                to[at..at + chunk.len()].copy_from_slice(&chunk);
            }
            Self::Swap(one, other) => files.swap(one % count, other % count),
            Self::Remove(file) => files[file % count].clear(),
        }
    }
}

/// Returns the files of an intact log with twelve records, without the zero fill at their ends.
fn intact_files() -> &'static [(PathBuf, Vec<u8>)] {
    static FILES: std::sync::OnceLock<Vec<(PathBuf, Vec<u8>)>> = std::sync::OnceLock::new();
    FILES.get_or_init(|| {
        let test_log = TestLog::new();
        test_log.append(4).append(4).append(4);
        let read = |name: SegmentName| {
            let mut bytes = fs::read(&name.path).expect("readable");
            bytes.truncate(len_without_trailing_zeros(&bytes) + 7);
            (name.path.file_name().expect("a name").into(), bytes)
        };
        segment::list(&test_log.path(), STORE).expect("a directory").into_iter().map(read).collect()
    })
}

proptest! {
    /// Set `PROPTEST_CASES=1000000` for a more thorough run.
    #[test]
    fn corrupted_log_replays_only_what_was_written(corruptions in proptest::collection::vec(any_corruption(), 1..5)) {
        let (names, mut files): (Vec<_>, Vec<_>) = intact_files().iter().cloned().unzip();
        corruptions.iter().for_each(|harm| harm.apply(&mut files));
        let test_log = TestLog::new();
        fs::create_dir(test_log.path()).expect("a directory");
        for (name, bytes) in names.iter().zip(&files).filter(|(_, bytes)| !bytes.is_empty()) {
            fs::write(test_log.path().join(name), bytes).expect("writable");
        }
        let recovery = test_log.read();
        let last = replayed(&recovery);
        prop_assert!(last <= 12 && last == recovery.last().0.number, "{} of 12 records", last);
    }
}
