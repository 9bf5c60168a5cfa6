//! Tests for listing and pruning timestamped backups.

use kvstore_types::backup::{BackupFile, FOLDER, Manifest};
use tempfile::TempDir;

use super::*;

const IDENTITY: &str = "0a35aadfc2f28c489060b8088ed52b96";
/// 2026-12-22, 04:45:46 UTC.
const NOW: Timestamp = Timestamp::from_micros(1_797_914_746_000_000);

fn collection(dir: &TempDir) -> BackupCollection {
    BackupCollection::new(dir.path(), IDENTITY)
}

/// Creates a backup with one data file, whose contents are irrelevant here.
fn create_backup(collection: &BackupCollection, seconds: u64, revision: u64) -> PathBuf {
    let files = vec![BackupFile { name: "000012.sst".into(), bytes: 3 }];
    let manifest = Manifest::new("0.1.0", &collection.identity, Revision(revision), NOW, files);
    let new = collection.begin(NOW.plus_seconds(seconds)).expect("a directory that can be used");
    new.write(&manifest, 0, |_| Ok(&b"abc"[..]), &mut |_| Ok(())).expect("written");
    assert_eq!(
        collection
            .complete_backups()
            .expect("read")
            .iter()
            .filter(|backup| backup.path == new.target)
            .count(),
        0,
        "an unfinished backup must not be listed"
    );
    new.finish().expect("named")
}

fn revisions(collection: &BackupCollection) -> Vec<u64> {
    collection.complete_backups().expect("read").iter().map(|backup| backup.revision.0).collect()
}

#[test]
fn names_contain_time_and_store_and_are_unique_within_a_second() {
    let dir = TempDir::new().expect("a directory");
    let folder = collection(&dir);
    let names = [create_backup(&folder, 0, 1), create_backup(&folder, 0, 1)]
        .map(|path| path.file_name().map(|name| name.to_string_lossy().into_owned()));
    assert_eq!(
        names,
        ["kvstore-20261222T044546Z-0a35aadf", "kvstore-20261222T044547Z-0a35aadf"]
            .map(|name| Some(name.to_owned()))
    );
    assert_eq!(
        folder.complete_backups().expect("read").iter().map(|backup| backup.started_at).max(),
        Some(NOW.plus_seconds(1))
    );
    let other = BackupCollection::new(dir.path(), "ffffffffc2f28c489060b8088ed52b96");
    assert_eq!(other.complete_backups().expect("read"), []);
}

#[test]
fn pruning_keeps_highest_revisions_after_clock_is_set_back() {
    let dir = TempDir::new().expect("a directory");
    let folder = collection(&dir);
    for (seconds, revision) in [(900, 1), (1_000, 2), (10, 3)] {
        create_backup(&folder, seconds, revision);
    }
    let newest = create_backup(&folder, 20, 4);
    assert_eq!(revisions(&folder), [4, 3, 2, 1]);
    assert_eq!(folder.remove_old(3, &newest).expect("read"), 1);
    assert_eq!(revisions(&folder), [4, 3, 2]);
    assert_eq!(folder.remove_old(1, &newest).expect("read"), 2);
    assert_eq!(folder.remove_old(0, &newest).expect("read"), 0, "the newest backup is always kept");
    assert_eq!(revisions(&folder), [4]);
}

/// Counting an incomplete backup would cause an intact one to be removed in its place.
#[test]
fn incomplete_backup_is_not_counted_and_is_pruned_by_age() {
    let dir = TempDir::new().expect("a directory");
    let folder = collection(&dir);
    let paths = [0, 10, 20, 30].map(|seconds| create_backup(&folder, seconds, seconds));
    fs::remove_file(paths[2].join(FOLDER).join("000012.sst")).expect("removed");
    assert_eq!(
        folder.remove_old(3, &paths[3]).expect("read"),
        0,
        "only three intact backups exist"
    );
    let newest = create_backup(&folder, 40, 40);
    assert_eq!(folder.remove_old(2, &newest).expect("read"), 2);
    assert!(paths[2].exists(), "the incomplete backup is newer than all removed ones");
    assert_eq!(revisions(&folder), [40, 30]);
}

#[test]
fn next_backup_removes_leftovers_but_not_unrelated_entries() {
    let dir = TempDir::new().expect("a directory");
    let folder = collection(&dir);
    let names = [
        "kvstore-20261222T044546Z-0a35aadf.partial",
        "kvstore-20261222T044546Z-ffffffff.partial",
        "kvstore-old-0a35aadf",
        "mine.partial",
    ];
    for name in names {
        fs::create_dir(dir.path().join(name)).expect("a directory");
    }
    std::os::unix::fs::symlink("/nowhere", dir.path().join("kvstore-20001222T044546Z-0a35aadf"))
        .expect("a link");
    let newest = create_backup(&folder, 0, 1);
    folder.remove_old(1, &newest).expect("read");
    let left = names.map(|name| dir.path().join(name).exists());
    assert_eq!(left, [false, true, true, true]);
    drop(folder.begin(NOW).expect("begun"));
    assert!(
        folder.list(PARTIAL).expect("read").is_empty(),
        "an abandoned backup left files behind"
    );
}

#[test]
fn backup_fails_before_filling_the_disk() {
    let dir = TempDir::new().expect("a directory");
    let folder = collection(&dir);
    let new = folder.begin(NOW).expect("begun");
    let manifest = Manifest::new("0.1.0", IDENTITY, Revision(1), NOW, Vec::new());
    let error = new
        .write(&manifest, u64::MAX, |_| Ok(io::empty()), &mut |_| Ok(()))
        .expect_err("no disk has that much free space");
    assert!(error.to_string().contains("stay free"), "{error}");
}

#[test]
fn only_scheduled_backups_of_other_stores_are_named() {
    for (name, is_named) in [
        ("kvstore-20261222T044546Z-ffffffff", true),
        ("kvstore-20261222T044546Z-ffffffff.partial", true),
        ("kvstore-20261222T044546Z-0a35aadf", false),
        ("kvstore-20261222T044546Z-0a35aadf.partial", false),
        ("kvstore-20261222T044546Z-0a35aadf-kept", false),
        ("lost+found", false),
    ] {
        let dir = TempDir::new().expect("a directory");
        fs::create_dir(dir.path().join(name)).expect("a directory");
        let warning = collection(&dir).describe_other_stores();
        assert_eq!(warning.map(|text| text.contains(name)), is_named.then_some(true), "{name}");
    }
}

#[test]
fn time_outside_the_calendar_does_not_start_a_backup() {
    let dir = TempDir::new().expect("a directory");
    let begun = collection(&dir).begin(Timestamp::from_micros(i64::MAX));
    assert!(matches!(begun, Err(BackupError::UnusableDirectory { .. })), "{begun:?}");
    assert_eq!(fs::read_dir(dir.path()).expect("read").count(), 0);
}
