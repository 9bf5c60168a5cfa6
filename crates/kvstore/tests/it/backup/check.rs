//! Tests the output and exit codes of `kvstore check`. Corruption detection itself is tested in the
//! storage crates.

use std::{collections::BTreeMap, fs, path::Path};

use tempfile::TempDir;

use crate::{
    backup::create::start_filled_server,
    support::running::{ServerProcess, expect_exit, kvstore, run, text},
};

fn check(dir: &Path) -> std::process::Output {
    let mut command = kvstore(&["check"]);
    command.arg(dir);
    run(command, b"")
}

/// Returns the contents and modification time of every file under a directory.
fn read_all_files(dir: &Path) -> BTreeMap<String, (Vec<u8>, std::time::SystemTime)> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(read_all_files(&path));
        } else {
            let modified = fs::metadata(&path).and_then(|file| file.modified()).expect("a time");
            found
                .insert(path.display().to_string(), (fs::read(&path).expect("readable"), modified));
        }
    }
    found
}

fn flip_bit_in_largest_file(dir: &Path) {
    let files =
        fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path());
    let largest =
        files.max_by_key(|path| fs::metadata(path).map_or(0, |file| file.len())).expect("a file");
    let mut bytes = fs::read(&largest).expect("readable");
    let middle = bytes.len() / 2;
    *bytes.get_mut(middle).expect("a byte in the middle") ^= 1;
    fs::write(&largest, bytes).expect("writable");
}

#[test]
fn intact_store_and_backup_pass_and_are_not_modified() {
    let dir = TempDir::new().expect("a directory");
    let (data, backup_dir) = (dir.path().join("data"), dir.path().join("copy"));
    let server = start_filled_server(&data, &[]);
    expect_exit(&server.client(&["put", "small", "v", "--ttl", "1000"], b""), 0);
    expect_exit(&server.client(&["backup", backup_dir.to_str().expect("UTF-8")], b""), 0);
    let revision = format!("revision {}", server.revision("small"));
    let busy = check(&data);
    expect_exit(&busy, 3);
    assert!(text(&busy.stderr).contains("in use"), "{}", text(&busy.stderr));
    server.stop();
    for path in [&data, &backup_dir] {
        let before = read_all_files(path);
        let report = expect_exit(&check(path), 0);
        assert!(report.starts_with("sound: ") && report.contains(&revision), "{report}");
        assert!(read_all_files(path) == before, "the check modified a file in {}", path.display());
    }
    let mut by_flag = kvstore(&["check", "--data-dir"]);
    by_flag.arg(&data);
    expect_exit(&run(by_flag, b""), 0);
}

#[test]
fn corruption_is_reported_counted_and_sets_the_exit_code() {
    let dir = TempDir::new().expect("a directory");
    let (data, backup_dir) = (dir.path().join("data"), dir.path().join("copy"));
    let server = start_filled_server(&data, &[]);
    expect_exit(&server.client(&["backup", backup_dir.to_str().expect("UTF-8")], b""), 0);
    server.stop();
    flip_bit_in_largest_file(&data.join("db-000001"));
    flip_bit_in_largest_file(&backup_dir.join("db"));
    let report = expect_exit(&check(&data), 4);
    assert!(
        report.contains("can't be read")
            && report.contains("DAMAGED: ")
            && report.contains("finding"),
        "{report}"
    );
    let report = expect_exit(&check(&backup_dir), 4);
    assert!(report.contains("does not match its checksum"), "{report}");
    fs::remove_file(backup_dir.join("kvstore-backup.b3")).expect("removable");
    let report = expect_exit(&check(&backup_dir), 4);
    assert!(
        report.contains("kvstore-backup.b3 is missing") && report.contains("1 finding "),
        "{report}"
    );
}

/// A torn write, such as `kill -9` can leave, is not corruption. The check reports it and does not
/// truncate the log.
#[test]
fn torn_log_tail_is_reported_but_not_truncated() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    let mut server = ServerProcess::start(&data, &[]);
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    server.signal(rustix::process::Signal::KILL);
    server.wait();
    let logs = fs::read_dir(data.join("db-000001/wal"))
        .expect("a log")
        .map(|entry| entry.expect("an entry").path());
    let log = logs.max().expect("a log");
    let mut bytes = fs::read(&log).expect("readable");
    // Simulate a record of which only the first sector was written, followed by unused space.
    let end = bytes.iter().rposition(|byte| *byte != 0).expect("a record").next_multiple_of(8);
    let sector = end.next_multiple_of(512);
    bytes.resize(bytes.len().max(sector + 5_000), 0);
    bytes[end..sector].fill(0x55);
    fs::write(&log, &bytes).expect("writable");
    let report = expect_exit(&check(&data), 0);
    assert!(
        report.contains("note: ")
            && report.contains("was cut off")
            && report.contains(&format!("from offset {end}: "))
            && report.contains("sound: "),
        "{report}"
    );
    assert_eq!(fs::read(&log).expect("readable"), bytes, "the log was modified");
    let server = ServerProcess::start(&data, &[]);
    assert_eq!(expect_exit(&server.client(&["get", "k"], b""), 0), "v");
    server.stop();
}

#[test]
fn uncheckable_directory_is_rejected_with_a_hint() {
    let dir = TempDir::new().expect("a directory");
    fs::write(dir.path().join("thesis.tex"), "words").expect("a file");
    expect_exit(&check(dir.path()), 3);
    expect_exit(&check(&dir.path().join("nowhere")), 3);
    expect_exit(&run(kvstore(&["check"]), b""), 2);
    fs::write(dir.path().join("IDENTITY"), "kvstore format 9\nid 00\n").expect("a file");
    let newer = check(dir.path());
    expect_exit(&newer, 3);
    assert!(
        text(&newer.stderr).contains("use a newer version of kvstore"),
        "{}",
        text(&newer.stderr)
    );
}

/// The check must continue after the first corrupt file, so that it also reports other files and
/// inspects their records.
#[test]
fn every_corrupt_file_in_a_small_backup_is_reported() {
    let dir = TempDir::new().expect("a directory");
    let (data, backup_dir) = (dir.path().join("data"), dir.path().join("copy"));
    let server = start_filled_server(&data, &[]);
    expect_exit(&server.client(&["backup", backup_dir.to_str().expect("UTF-8")], b""), 0);
    server.stop();
    flip_bit_in_largest_file(&backup_dir.join("db"));
    let identity = backup_dir.join("db/IDENTITY");
    let paths = fs::read_dir(backup_dir.join("db"))
        .expect("a directory")
        .map(|entry| entry.expect("an entry").path());
    let other = if identity.exists() {
        identity
    } else {
        let is_options = |path: &std::path::PathBuf| path.to_string_lossy().contains("/OPTIONS-");
        paths.into_iter().find(is_options).expect("another file")
    };
    let mut bytes = fs::read(&other).expect("readable");
    *bytes.first_mut().expect("a byte") ^= 1;
    fs::write(&other, bytes).expect("writable");
    let report = expect_exit(&check(&backup_dir), 4);
    let name = other.file_name().expect("a name").to_string_lossy().into_owned();
    assert!(
        report.contains(".blob does not match its checksum")
            && report.contains(&format!("{name} does not match its checksum")),
        "{report}"
    );
    assert!(!report.contains("(0 records"), "the records in the files were not checked: {report}");
}
