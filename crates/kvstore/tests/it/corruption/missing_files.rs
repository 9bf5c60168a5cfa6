//! Tests that a data directory with missing or truncated files is never served as if it were
//! complete, and that the remains of an interrupted first startup still open.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use tempfile::TempDir;

use crate::support::{
    cluster_nodes::{ALL, TestCluster},
    running::{ServerProcess, expect_exit, kvstore, run, text},
};

/// Returns the files that a pattern names. It may end with `/*`.
fn files(root: &Path, pattern: &str) -> Vec<PathBuf> {
    let Some(dir) = pattern.strip_suffix("/*") else { return vec![root.join(pattern)] };
    let entries = fs::read_dir(root.join(dir)).expect("a directory");
    entries.map(|entry| entry.expect("an entry").path()).collect()
}

/// Corrupts a directory. Each word of `damage` names files to remove, or to truncate if it has the
/// form `PATTERN:LENGTH`.
fn apply(root: &Path, damage: &str) {
    for word in damage.split(' ') {
        let (pattern, length) = word.split_once(':').unwrap_or((word, ""));
        for path in files(root, pattern).iter().filter(|path| path.exists()) {
            let result = match length.parse() {
                Ok(length) => {
                    fs::File::options().write(true).open(path).and_then(|file| file.set_len(length))
                }
                Err(_) if path.is_dir() => fs::remove_dir_all(path),
                Err(_) => fs::remove_file(path),
            };
            result.expect("the file can be changed");
        }
    }
}

fn copy_dir(from: &Path, to: &Path) {
    let mut copy = Command::new("cp");
    copy.arg("-aT").args([from, to]);
    expect_exit(&run(copy, b""), 0);
}

fn damaged_copy(original: &Path, damage: &str) -> TempDir {
    let copy = TempDir::new().expect("a directory");
    copy_dir(original, copy.path());
    apply(copy.path(), damage);
    copy
}

fn serve(data: &Path) -> Command {
    let mut command = kvstore(&["serve", "--listen", "127.0.0.1:0", "--data-dir"]);
    command.arg(data);
    command
}

/// Returns whether a server starts. Otherwise, it must exit with code 4.
fn starts(command: impl Fn() -> Command) -> bool {
    if kvstore_testkit::start_server(command(), None).is_ok() {
        return true;
    }
    expect_exit(&run(command(), b""), 4);
    false
}

fn is_sound(data: &Path) -> bool {
    run(kvstore(&["check", data.to_str().expect("UTF-8")]), b"").status.success()
}

/// Leaves a store whose acknowledged write exists only in its log.
fn write_and_kill(data: &Path) {
    let server = ServerProcess::start(data, &[]);
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
}

#[test]
fn single_node_that_may_lack_writes_starts_only_if_the_loss_is_accepted() {
    let original = TempDir::new().expect("a directory");
    write_and_kill(original.path());
    // A second run starts another log segment.
    drop(ServerProcess::start(original.path(), &[]));

    let mut served = Vec::new();
    for damage in [
        "MARK",
        "MARK db-000001/wal/*",
        "MARK db-000001/wal",
        "MARK db-000001/wal/*:0",
        "MARK db-000001/wal/*:100",
        "MARK db-000001/wal/0000000001.log",
        "MARK:0 db-000001/wal/*",
        "MARK:40 db-000001/wal/*",
        "MARK db-000001/wal/* CURRENT",
        "MARK db-000001/wal/* RESERVE RESERVED_INODES",
        "MARK db-000001/wal RESERVE RESERVED_INODES",
        "MARK db-000001 CURRENT",
        "db-000001 CURRENT RESERVE RESERVED_INODES",
        "db-000001/wal/*",
    ] {
        let copy = damaged_copy(original.path(), damage);
        let data = copy.path();
        if starts(|| serve(data)) {
            served.push(damage);
            continue;
        }

        assert!(text(&run(serve(data), b"").stderr).contains("ACCEPT_LOSS"), "{damage}");
        assert!(!is_sound(data), "{damage}");

        fs::write(data.join("ACCEPT_LOSS"), "").expect("a file");
        for _ in 0..2 {
            ServerProcess::start(data, &[]).stop();
        }
    }
    assert_eq!(served, [""; 0]);
}

#[test]
fn single_node_without_any_one_file_has_all_its_data_or_refuses() {
    let original = TempDir::new().expect("a directory");
    let server = ServerProcess::start(original.path(), &[]);
    expect_exit(&server.client(&["put", "flushed", "v"], b""), 0);
    server.stop();
    write_and_kill(original.path());

    for dir in ["./*", "db-000001/*", "db-000001/wal/*"] {
        for file in files(original.path(), dir).iter().filter(|file| file.is_file()) {
            let name = file.strip_prefix(original.path()).expect("a file of the store").display();
            let half = fs::metadata(file).expect("a file").len() / 2;

            for damage in [name.to_string(), format!("{name}:0"), format!("{name}:{half}")] {
                let copy = damaged_copy(original.path(), &damage);
                let Ok((process, url)) = kvstore_testkit::start_server(serve(copy.path()), None)
                else {
                    continue;
                };

                // A read of a corrupt file may fail, but must not report the key as missing.
                let server = ServerProcess::from(kvstore_testkit::Server { process, url });
                for key in ["flushed", "k"] {
                    let code = server.client(&["get", key], b"").status.code();
                    assert_ne!(code, Some(1), "{key} is missing after {damage}");
                }
            }
        }
    }
}

#[test]
fn interrupted_first_startup_of_a_single_node_is_continued() {
    let original = TempDir::new().expect("a directory");
    drop(ServerProcess::start(original.path(), &[]));
    apply(original.path(), "RESERVE RESERVED_INODES MARK");

    for not_created in [
        "MARK",
        "CURRENT",
        "CURRENT db-000001/wal/*:0",
        "CURRENT db-000001/wal/*",
        "CURRENT db-000001/wal",
        "CURRENT db-000001/*",
        "CURRENT db-000001",
    ] {
        let copy = damaged_copy(original.path(), not_created);
        assert!(is_sound(copy.path()), "{not_created}");
        assert!(starts(|| serve(copy.path())), "{not_created}");
    }
}

/// Version 0.2.0 served without a mark if the disk had no space for its contents.
#[test]
fn store_that_could_not_create_its_mark_opens() {
    let data = TempDir::new().expect("a directory");
    write_and_kill(data.path());
    fs::rename(data.path().join("MARK"), data.path().join("MARK.new")).expect("movable");
    apply(data.path(), "MARK.new:0");

    expect_exit(&ServerProcess::start(data.path(), &[]).client(&["get", "k"], b""), 0);
}

#[test]
fn cluster_node_that_lacks_part_of_its_log_refuses_to_start() {
    let mut served = Vec::new();
    for is_recovered in [false, true] {
        let mut cluster = TestCluster::new(3).started(&[]);
        cluster.put(0, "k");
        cluster.kill_nodes(&ALL);
        if is_recovered {
            cluster.run_offline("recover", 0, 0);
            assert!(is_sound(&cluster.data(0)));
            cluster.start(0);
            cluster.put(0, "later");
            cluster.kill(0);
        }

        let data = cluster.data(0);
        let original = damaged_copy(&data, "LOCK");
        for damage in [
            "raft",
            "raft/*",
            "raft/*:0",
            "raft/MARK",
            "raft/0000000001.log",
            "raft/0000000001.log:100",
            "raft CURRENT",
            "raft CURRENT db-000001",
        ] {
            fs::remove_dir_all(&data).expect("removable");
            copy_dir(original.path(), &data);
            apply(&data, damage);
            if is_sound(&data) || starts(|| cluster.command(0, &ALL)) {
                served.push((is_recovered, damage));
            }
        }
    }
    assert_eq!(served, []);
}
