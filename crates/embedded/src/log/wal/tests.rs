//! The log by itself: records come back, and whatever is done to its files is met by a start, or harmless.

use std::{
    fs,
    path::{Path, PathBuf},
};

use proptest::prelude::*;
use tempfile::TempDir;

use super::{recovery::written_len, *};

mod needless;

const STORE: &str = "0123456789abcdef0123456789abcdef";

struct Logged {
    dir: TempDir,
}

/// What a record holds, by its number.
fn contents(number: u64) -> (Vec<u8>, Vec<Bytes>) {
    let heads = format!("heads of record {number}").into_bytes();
    (
        heads,
        (0..number % 4)
            .map(|value| Bytes::from(vec![value as u8 + 1; 9 * value as usize]))
            .collect(),
    )
}

impl Logged {
    fn new() -> Self {
        Self { dir: TempDir::new().expect("a directory") }
    }

    fn path(&self) -> PathBuf {
        self.dir.path().join("wal")
    }

    fn read(&self) -> Recovery {
        Recovery::read(&self.path(), STORE, RecordId::default()).expect("readable")
    }

    /// Opens the log as a start does.
    fn open(&self) -> WriteAheadLog {
        let found = self.read();
        found.cut(&self.dir.path().join("damaged")).expect("cut");
        WriteAheadLog::begin(&self.path(), STORE, &found).expect("a log")
    }

    /// Opens the log, appends records, and leaves it as a killed process does.
    fn append(&self, count: u64) -> &Self {
        let mut log = self.open();
        for _ in 0..count {
            let (heads, values) = contents(log.next().number);
            log.append(&heads, values.iter()).expect("appended");
        }
        self
    }

    /// The file with the newest records, and up to where it holds any.
    fn newest(&self) -> (PathBuf, usize) {
        let names = segment::list(&self.path(), STORE).expect("a directory");
        let path = names.into_iter().next_back().expect("a segment").path;
        let end = written_len(&fs::read(&path).expect("readable"));
        (path, end)
    }
}

/// The records that a start would replay. What comes is what was written.
fn replayed(found: &Recovery) -> u64 {
    let mut last = 0;
    let read = found.replay(|record| {
        last += 1;
        assert_eq!(record.id.number, last);
        let (heads, values) = contents(last);
        assert_eq!(
            (&record.heads[..], &record.values[..]),
            (&heads[..], &values.concat()[..]),
            "record {last}"
        );
        io::Result::Ok(())
    });
    read.expect("readable");
    last
}

#[test]
fn records_are_replayed_in_their_order_over_several_openings() {
    let logged = Logged::new();
    assert_eq!(replayed(&logged.read()), 0, "there is no directory yet");
    for round in 1..=5 {
        logged.append(3);
        let found = logged.read();
        assert!(found.damage().is_none(), "{:?}", found.damage());
        assert_eq!((replayed(&found), found.last().0.number), (3 * round, 3 * round));
    }
    let later = Recovery::read(&logged.path(), STORE, logged.read().last().0).expect("readable");
    assert_eq!(replayed(&later), 0, "the state has all of it");
}

#[test]
fn a_full_segment_is_followed_by_another_and_deleted_once_it_is_needless() {
    let logged = Logged::new();
    let value = Bytes::from(vec![7; 30 << 20]);
    let mut log = logged.open();
    for _ in 0..4 {
        log.append(b"", std::iter::once(&value)).expect("appended");
    }
    let larger = Bytes::from(vec![8; SEGMENT_BYTES as usize + 1]);
    log.append(b"larger than a segment", std::iter::once(&larger)).expect("appended");
    log.append(b"after", std::iter::empty()).expect("appended");
    let mut lengths = Vec::new();
    let read = logged.read().replay(|record| {
        lengths.push(record.values.len());
        io::Result::Ok(())
    });
    read.expect("readable");
    assert_eq!(lengths, [30 << 20, 30 << 20, 30 << 20, 30 << 20, larger.len(), 0]);
    let before = segment::list(&logged.path(), STORE).expect("a directory").len();
    let everything = ChangesKept { bytes: 1 << 40, ..ChangesKept::default() };
    log.purge(4, &everything, 0);
    assert_eq!(
        segment::list(&logged.path(), STORE).expect("a directory").len(),
        before,
        "they are kept for those who follow"
    );
    log.purge(4, &ChangesKept { bytes: 0, ..everything }, 0);
    drop(log);
    let left = segment::list(&logged.path(), STORE).expect("a directory");
    assert!(left.len() < before, "{left:?}");
    let after =
        Recovery::read(&logged.path(), STORE, RecordId { number: 4, run: logged.run_of(4) })
            .expect("readable");
    assert_eq!((after.last().0.number, after.damage().map(ToString::to_string)), (6, None));
}

impl Logged {
    /// The run of the record before the first one that is left.
    fn run_of(&self, number: u64) -> u64 {
        for name in segment::list(&self.path(), STORE).expect("a directory") {
            let mut reader = reader::SegmentReader::open(&name).expect("readable");
            while let Ok(record) = reader.next().expect("readable") {
                if record.id.number == number + 1 {
                    return record.predecessor_run;
                }
            }
        }
        panic!("record {number} has no successor")
    }
}

/// Zeros that were due while the disk was full were written once it had room: over the records that had come meanwhile.
#[test]
fn zeros_that_had_no_room_are_not_written_over_later_records() {
    let logged = Logged::new();
    let mut log = logged.open();
    log.fills = true;
    let path = log.current.name.path.clone();
    // No zeros can be written to such a file, as on a full disk.
    let writable =
        std::mem::replace(&mut log.current.file, fs::File::open(path).expect("readable"));
    log.make_room(4096).expect("room for the record alone");
    log.current.file = writable;
    assert!(
        log.current.zeros_until >= log.at + 4096,
        "zeros go on from {} on",
        log.current.zeros_until
    );
}

/// What a start may make of a log with `total` acknowledged records that somebody has harmed: all is there, or it is known that something is
/// missing. The mark knows how many there were.
fn assert_known(found: &Recovery, total: u64, what: &str) {
    let last = replayed(found);
    assert_eq!(last, found.last().0.number, "{what}");
    let is_refused = last < total || found.damage().is_some_and(|damage| damage.is_followed);
    assert!(is_refused || last == total, "{what}: {last} records");
    if found.damage().is_some_and(|damage| !damage.is_followed) {
        assert_eq!(
            last,
            total - 1,
            "{what}: only the last record can look like one that was cut off"
        );
    }
}

#[test]
fn every_flipped_byte_is_met_or_harmless() {
    let logged = Logged::new();
    logged.append(5);
    let (path, end) = logged.newest();
    let sound = fs::read(&path).expect("readable");
    for place in 0..end {
        let mut bytes = sound.clone();
        bytes[place] ^= 1 << (place % 8);
        fs::write(&path, bytes).expect("writable");
        assert_known(&logged.read(), 5, &format!("byte {place} of {end}"));
    }
}

#[test]
fn every_length_is_cut_at_the_last_whole_record() {
    let logged = Logged::new();
    logged.append(5);
    let (path, end) = logged.newest();
    let sound = fs::read(&path).expect("readable");
    let mut last = 0;
    for length in 0..=end + 7 {
        fs::write(&path, &sound[..length]).expect("writable");
        let found = logged.read();
        assert!(replayed(&found) >= last, "length {length}");
        last = replayed(&found);
        assert!(
            found.damage().is_none_or(|damage| !damage.is_followed),
            "length {length}: {:?}",
            found.damage()
        );
    }
    assert_eq!(last, 5);
}

/// After a power loss any sectors of a write that was not synced may be missing.
#[test]
fn a_last_record_without_some_of_its_sectors_is_cut_off_and_set_aside() {
    const SECTOR: usize = 512;
    let logged = Logged::new();
    let mut log = logged.open();
    for number in 1..=2 {
        let (heads, values) = contents(number);
        log.append(&heads, values.iter()).expect("appended");
    }
    let begins = log.at as usize;
    // Among its bytes are records of this very log, as in a value that is a copy of it.
    let copy =
        Bytes::from(fs::read(&log.current.name.path).expect("readable")[..begins].repeat(20));
    log.append(b"torn", [copy.clone(), Bytes::from(vec![1; 900])].iter()).expect("appended");
    drop(log);
    let (path, end) = logged.newest();
    let sound = fs::read(&path).expect("readable");
    let sectors = (begins / SECTOR..=end / SECTOR).collect::<Vec<_>>();
    for lost in 1..1_u64 << sectors.len().min(8) {
        let mut bytes = sound.clone();
        for (bit, sector) in sectors.iter().enumerate().filter(|(bit, _)| lost >> bit & 1 == 1) {
            let from = (sector * SECTOR).max(begins);
            assert!(bit < 8);
            bytes[from..(sector + 1) * SECTOR].fill(0);
        }
        fs::write(&path, &bytes).expect("writable");
        let found = logged.read();
        assert_eq!(found.last().0.number, if bytes == sound { 3 } else { 2 }, "sectors {lost:b}");
        assert!(
            found.damage().is_none_or(|damage| !damage.is_followed),
            "sectors {lost:b}: {:?}",
            found.damage()
        );
    }
    let aside = logged.dir.path().join("damaged");
    assert_eq!(
        logged.append(1).read().last().0.number,
        3,
        "the log goes on after the last whole record"
    );
    assert_eq!(replayed(&logged.read()), 3);
    assert_eq!(fs::read_dir(aside).expect("a directory").count(), 1, "what was cut off is kept");
}

#[test]
fn files_that_are_missing_or_of_another_store_are_met() {
    let logged = Logged::new();
    for _ in 0..4 {
        logged.append(2);
    }
    let names = segment::list(&logged.path(), STORE).expect("a directory");
    let [first, second, third, last] = &names[..] else { panic!("{names:?}") };
    let other = Logged::new();
    let foreign = Recovery::read(&other.path(), "another", RecordId::default()).expect("readable");
    WriteAheadLog::begin(&other.path(), "another", &foreign)
        .expect("a log")
        .append(b"x", std::iter::empty())
        .expect("appended");
    let foreign = fs::read(Name::new(&other.path(), "another", 1).path).expect("readable");
    let harm = |path: &Path, with: Option<&[u8]>, reason: &str| {
        let sound = fs::read(path).expect("readable");
        with.map_or_else(|| fs::remove_file(path), |with| fs::write(path, with)).expect("harmed");
        let found = logged.read();
        let damage = found.damage().map(ToString::to_string).unwrap_or_default();
        assert!(
            damage.contains(reason) && found.damage().is_some_and(|damage| damage.is_followed),
            "{reason}: {damage}"
        );
        fs::write(path, sound).expect("mended");
        assert_eq!(replayed(&logged.read()), 8);
    };
    harm(&first.path, None, "record 3 follows record 0");
    harm(&second.path, None, "record 5 follows record 2");
    harm(&second.path, Some(b""), "record 5 follows record 2");
    let swapped = fs::read(&last.path).expect("readable");
    harm(&third.path, Some(&swapped), "had another name");
    harm(&last.path, Some(&foreign), "the store another");
}

/// Something that is done to files, at places that are taken modulo what there is.
#[derive(Debug, Clone)]
enum Harm {
    Flip { file: usize, place: usize, mask: u8 },
    Cut { file: usize, length: usize },
    Zeros { file: usize, from: usize, length: usize },
    Copy { file: usize, from: usize, length: usize, to: (usize, usize) },
    Swap(usize, usize),
    Remove(usize),
}

fn harm() -> impl Strategy<Value = Harm> {
    let (file, place) = (any::<usize>(), any::<usize>());
    let length = 0..600_usize;
    prop_oneof![
        (file, place, 1..=u8::MAX).prop_map(|(file, place, mask)| Harm::Flip { file, place, mask }),
        (file, place).prop_map(|(file, length)| Harm::Cut { file, length }),
        (file, place, length.clone()).prop_map(|(file, from, length)| Harm::Zeros {
            file,
            from,
            length
        }),
        (file, place, length, (file, place)).prop_map(|(file, from, length, to)| Harm::Copy {
            file,
            from,
            length,
            to
        }),
        (file, file).prop_map(|(one, other)| Harm::Swap(one, other)),
        file.prop_map(Harm::Remove),
    ]
}

impl Harm {
    fn apply(&self, files: &mut [Vec<u8>]) {
        let count = files.len();
        match *self {
            Self::Flip { file, place, mask } => {
                let file = &mut files[file % count];
                let length = file.len().max(1);
                file.get_mut(place % length).into_iter().for_each(|byte| *byte ^= mask);
            }
            Self::Cut { file, length } => {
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
                let piece: Vec<_> = from_file[from % (from_file.len() + 1)..]
                    .iter()
                    .copied()
                    .take(length)
                    .collect();
                let to = &mut files[to % count];
                let at = at % (to.len() + 1);
                to.resize(to.len().max(at + piece.len()), 0);
                to[at..at + piece.len()].copy_from_slice(&piece);
            }
            Self::Swap(one, other) => files.swap(one % count, other % count),
            Self::Remove(file) => files[file % count].clear(),
        }
    }
}

/// The files of a sound log with twelve records, without zeros at their ends.
fn sound_files() -> &'static [(PathBuf, Vec<u8>)] {
    static FILES: std::sync::OnceLock<Vec<(PathBuf, Vec<u8>)>> = std::sync::OnceLock::new();
    FILES.get_or_init(|| {
        let logged = Logged::new();
        logged.append(4).append(4).append(4);
        let read = |name: Name| {
            let mut bytes = fs::read(&name.path).expect("readable");
            bytes.truncate(written_len(&bytes) + 7);
            (name.path.file_name().expect("a name").into(), bytes)
        };
        segment::list(&logged.path(), STORE).expect("a directory").into_iter().map(read).collect()
    })
}

proptest! {
    /// `PROPTEST_CASES=1000000` tries as many.
    #[test]
    fn whatever_is_done_to_the_files_nothing_is_replayed_but_what_was_written(harms in proptest::collection::vec(harm(), 1..5)) {
        let (names, mut files): (Vec<_>, Vec<_>) = sound_files().iter().cloned().unzip();
        harms.iter().for_each(|harm| harm.apply(&mut files));
        let logged = Logged::new();
        fs::create_dir(logged.path()).expect("a directory");
        for (name, bytes) in names.iter().zip(&files).filter(|(_, bytes)| !bytes.is_empty()) {
            fs::write(logged.path().join(name), bytes).expect("writable");
        }
        let found = logged.read();
        let last = replayed(&found);
        prop_assert!(last <= 12 && last == found.last().0.number, "{} of 12 records", last);
    }
}
