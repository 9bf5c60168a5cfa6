//! What no start needs: records that the state has, segments without any, the history that is kept for listeners.

use super::*;

/// A flipped bit in a record that lay in tables already had a start refused.
#[test]
fn damage_to_records_that_the_state_has_is_passed_over() {
    let logged = Logged::new();
    let mut log = logged.open();
    let mut ends = vec![log.at];
    for _ in 0..12 {
        let (heads, values) = contents(log.next().number);
        log.append(&heads, values.iter()).expect("appended");
        ends.push(log.at);
    }
    let (path, run) = (log.current.name.path.clone(), log.run);
    drop(log);
    let sound = fs::read(&path).expect("readable");
    let place = |record: usize| usize::try_from(ends[record]).expect("small");
    // Applied are 8 records. A header, what a header counts, several records, and the last one that the state has.
    for (from, to) in [(0, 0), (2, 2), (3, 6), (7, 7), (0, 7)] {
        for what in ["a bit of the header", "the last byte", "all of it"] {
            let mut bytes = sound.clone();
            let (begin, end) = (place(from), place(to + 1));
            match what {
                "a bit of the header" => bytes[begin + 20] ^= 1,
                "the last byte" => bytes[end - 9] ^= 1,
                _ => bytes[begin..end].fill(0),
            }
            fs::write(&path, &bytes).expect("writable");
            let found = Recovery::read(&logged.path(), STORE, RecordId { number: 8, run })
                .expect("readable");
            assert!(
                found.damage().is_none(),
                "{what}, records {from} to {to}: {:?}",
                found.damage()
            );
            let mut replayed = Vec::new();
            let read = found.replay(|record| {
                replayed.push(record.id.number);
                io::Result::Ok(())
            });
            read.expect("readable");
            assert_eq!(replayed, [9, 10, 11, 12], "{what}, records {from} to {to}");
        }
    }
    // One that is needed is missed.
    let mut bytes = sound;
    bytes[place(8) + 20] ^= 1;
    fs::write(&path, &bytes).expect("writable");
    let found =
        Recovery::read(&logged.path(), STORE, RecordId { number: 8, run }).expect("readable");
    assert!(found.damage().is_some_and(|damage| damage.is_followed), "record 9 is damaged");
}

/// A prepared segment of 64 MiB was kept with each write that was cut off.
#[test]
fn segments_without_records_are_not_set_aside() {
    let logged = Logged::new();
    logged.append(3);
    let (path, end) = logged.newest();
    fs::OpenOptions::new()
        .write(true)
        .open(&path)
        .expect("writable")
        .set_len(end as u64 - 8)
        .expect("cut");
    let next = Name::new(&logged.path(), STORE, 99);
    next.create(STORE).expect("a prepared segment").set_len(1 << 20).expect("zeros");
    let found = logged.read();
    assert!(found.damage().is_some(), "the last record is cut off");
    found.cut(&logged.dir.path().join("damaged")).expect("cut");
    assert!(!next.path.exists(), "it holds nothing");
    assert_eq!(
        fs::read_dir(logged.dir.path().join("damaged")).expect("a folder").count(),
        1,
        "the write that was cut off"
    );
}

/// One start with a clock that was days ahead deleted the history.
#[test]
fn the_date_does_not_age_segments() {
    let logged = Logged::new();
    for _ in 0..3 {
        logged.append(2);
    }
    for name in segment::list(&logged.path(), STORE).expect("a directory") {
        let file = fs::File::options().write(true).open(&name.path).expect("writable");
        file.set_modified(std::time::SystemTime::UNIX_EPOCH).expect("an old date");
    }
    let before = segment::list(&logged.path(), STORE).expect("a directory").len();
    let mut log = logged.open();
    log.purge(6, &ChangesKept::default(), 0);
    assert!(
        log.figures().bytes() < 10_000,
        "{} bytes for six small records",
        log.figures().bytes()
    );
    log.purge(6, &ChangesKept::default(), 1);
    drop(log);
    let after = segment::list(&logged.path(), STORE).expect("a directory").len();
    assert_eq!(after, before, "the oldest gave way to the disk's need, and one was begun");
}
