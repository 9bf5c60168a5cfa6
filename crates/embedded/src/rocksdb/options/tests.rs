//! Tests the settings that RocksDB really uses.

use std::fs;

use super::{sst_files::compaction_threads, *};

fn open(dir: &Path, threads: u64) -> DB {
    let files = SstFileOptions { threads, concurrent_compactions: threads, ..Default::default() };
    let resources = SharedResources::new(MemoryPlan::from_mb(512), files).expect("options");
    DB::open_cf_descriptors(&resources.options, dir, resources.column_family_descriptors())
        .expect("a database")
}

#[test]
fn thread_count_follows_cores_and_memory() {
    for (cores, memory_mb, threads) in
        [(1, 512, 1), (2, 8_192, 1), (4, 512, 2), (64, 128, 1), (8, 1_024, 4), (64, 65_536, 4)]
    {
        assert_eq!(compaction_threads(cores, MemoryPlan::from_mb(memory_mb)), threads);
    }
}

#[test]
fn compaction_threads_have_a_moderate_priority_and_outlast_other_databases() {
    let dir = tempfile::TempDir::new().unwrap();
    let _databases = [3, 1].map(|threads| open(&dir.path().join(threads.to_string()), threads));
    let niceness: Vec<i32> = fs::read_dir("/proc/self/task")
        .unwrap()
        .filter_map(|task| {
            let stat = fs::read_to_string(task.ok()?.path().join("stat")).ok()?;
            stat.split_once("(rocksdb:low) ")?.1.split(' ').nth(16)?.parse().ok()
        })
        .collect();
    let expected = (rustix::process::nice(0).unwrap() + COMPACTION_NICENESS).min(19);
    // Another test may have started the first thread with RocksDB's default options.
    assert!(niceness.iter().filter(|nice| **nice == expected).count() >= 2, "{niceness:?}");
}

#[test]
fn pending_compactions_never_stall_a_column_family() {
    let dir = tempfile::TempDir::new().unwrap();
    drop(open(dir.path(), 1));
    let files = fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().path());
    let newest = files.filter(|path| path.to_string_lossy().contains("OPTIONS-")).max().unwrap();
    let options = fs::read_to_string(newest).unwrap();
    let disabled = options.matches("_pending_compaction_bytes_limit=0\n").count();
    assert_eq!(disabled, 2 * COLUMN_FAMILIES.len());
}
