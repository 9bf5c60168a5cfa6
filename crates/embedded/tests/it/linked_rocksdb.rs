//! Verifies the linked RocksDB library. It is built outside Cargo by `scripts/build-rocksdb.sh`, so
//! the linker could pick up a stale build.

use std::{fs, path::Path, sync::Arc};

use kvstore_conformance::{START, data_dirs::config};
use kvstore_embedded::open_embedded;
use kvstore_storage::ManualClock;
use tempfile::TempDir;

#[test]
fn linked_rocksdb_matches_cargo_lock() {
    let lock = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../Cargo.lock"))
        .expect("Cargo.lock");
    let package = lock
        .split("[[package]]")
        .find(|package| package.contains("name = \"librocksdb-sys\""))
        .expect("the crate");
    let version = package
        .lines()
        .find_map(|line| line.strip_prefix("version = \"")?.strip_suffix('"')?.split_once('+'))
        .expect("a version")
        .1;

    let dir = TempDir::new().expect("a directory");
    drop(
        open_embedded(&config(dir.path(), None), Arc::new(ManualClock::at(START)))
            .expect("a new store"),
    );
    let log = fs::read_to_string(dir.path().join("db-000001/LOG")).expect("RocksDB's own log");
    let lacks = |suffix: &str| !log.lines().any(|line| line.trim_end().ends_with(suffix));
    assert!(
        !lacks(&format!("RocksDB version: {version}")),
        "Cargo.lock specifies RocksDB {version}; run `make deps`. The linked library reports:\n\
         {log}"
    );
    assert!(
        !lacks("kLZ4Compression supported: 1") && !lacks("kZSTD supported: 1"),
        "the library lacks LZ4 or Zstandard support:\n{log}"
    );
    assert!(
        log.contains("Fast CRC32 supported: Supported on"),
        "checksums are computed in software:\n{log}"
    );
}
