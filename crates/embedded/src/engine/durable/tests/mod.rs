//! Tests the engine under concurrency, for example while a slow sync holds the log lock.

mod blocked_write_back;
mod caching;
mod early_evictions;
mod install;
mod messages;
mod pages;
mod prefetch;
mod queued_groups;

use std::{
    sync::{Arc, mpsc::channel},
    time::Duration,
};

use super::*;
use crate::{
    config::EmbeddedConfig, engine::replica::Replica as _, log::wal::RecordId, rocksdb::RocksEngine,
};

/// Health checks run on an async worker, so waiting for a log sync would block all other requests
/// on that worker.
#[test]
fn health_queries_do_not_wait_for_log_sync() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let engine =
        Arc::new(RocksEngine::open(&EmbeddedConfig::new(dir.path())).expect("a new store"));
    let database = engine.database.load_full();
    let (reply, receiver) = channel();
    let shared_engine = Arc::clone(&engine);
    let query = move || {
        let feed = shared_engine.change_feed().map(|feed| feed.end());
        let results = (
            shared_engine.disk_usage(),
            shared_engine.write_availability(),
            shared_engine.last_write_shortage(),
            shared_engine.position(),
            shared_engine.stats(),
            feed,
        );
        reply.send(results.0.is_some()).expect("the test should still be waiting");
    };
    let (mut query, mut received, mut query_thread) = (Some(query), None, None);
    database.log.during_sync(&mut || {
        query_thread = query.take().map(std::thread::spawn);
        received = Some(receiver.recv_timeout(Duration::from_secs(30)));
    });
    query_thread.expect("a thread").join().expect("the thread should finish");
    assert_eq!(received, Some(Ok(true)), "the health queries should not wait for the log");
}

/// A RocksDB checkpoint can miss the last write if another checkpoint is being created at the same
/// time.
#[test]
fn concurrent_checkpoints_contain_all_applied_writes() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let engine = RocksEngine::open(&EmbeddedConfig::new(dir.path())).expect("a new store");
    let applying = parking_lot::Mutex::new(());
    std::thread::scope(|scope| {
        for thread in 0..3 {
            let (engine, applying, dir) = (&engine, &applying, dir.path());
            scope.spawn(move || {
                for checkpoint in 0..60 {
                    let applied = {
                        let _guard = applying.lock();
                        let next = RecordId { number: engine.applied().number + 1, incarnation: 1 };
                        engine
                            .apply_next(next, &engine.noop_record())
                            .expect("the record should be applied");
                        next
                    };
                    let checkpoint = dir.join(format!("copy-{thread}-{checkpoint}"));
                    engine.checkpoint(&checkpoint).expect("a checkpoint");
                    let (found, _) =
                        engine.inspect_snapshot(&checkpoint, "").expect("a complete checkpoint");
                    assert!(
                        found.number >= applied.number,
                        "the checkpoint ends at {found:?}, but {applied:?} had been applied"
                    );
                }
            });
        }
    });
}
