//! The engine while its log is held, as during a sync that takes long.

mod install;
mod queued_groups;
mod refused_writes;

use std::{
    sync::{Arc, mpsc::channel},
    time::Duration,
};

use super::*;
use crate::{replica::Replica as _, rocksdb::RocksEngine};

/// A health check waited for a sync of the log, on an async worker, and with it all other requests.
#[test]
fn what_health_asks_for_does_not_wait_for_a_sync() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let engine =
        Arc::new(RocksEngine::open(&EmbeddedConfig::new(dir.path())).expect("a new store"));
    let database = engine.database.load_full();
    let (reply, answer) = channel();
    let asked = Arc::clone(&engine);
    let ask = move || {
        let feed = asked.change_feed().map(|feed| feed.end());
        let answers =
            (asked.disk(), asked.room(), asked.refusal(), asked.position(), asked.stats(), feed);
        reply.send(answers.0.is_some()).expect("somebody waits");
    };
    let (mut ask, mut answered, mut asking) = (Some(ask), None, None);
    database.log.during_sync(&mut || {
        asking = ask.take().map(std::thread::spawn);
        answered = Some(answer.recv_timeout(Duration::from_secs(30)));
    });
    asking.expect("a thread").join().expect("it ends");
    assert_eq!(answered, Some(Ok(true)), "it waited for the log");
}

/// RocksDB gave a copy without the last write, where another copy was being made.
#[test]
fn a_copy_has_all_that_was_applied_before_also_beside_another_one() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let engine = RocksEngine::open(&EmbeddedConfig::new(dir.path())).expect("a new store");
    let applying = parking_lot::Mutex::new(());
    std::thread::scope(|scope| {
        for thread in 0..3 {
            let (engine, applying, dir) = (&engine, &applying, dir.path());
            scope.spawn(move || {
                for copy in 0..60 {
                    let applied = {
                        let _one = applying.lock();
                        let next = RecordId { number: engine.applied().number + 1, run: 1 };
                        engine.apply_next(next, &engine.unchanged()).expect("it is applied");
                        next
                    };
                    let copy = dir.join(format!("copy-{thread}-{copy}"));
                    engine.checkpoint(&copy).expect("a copy");
                    let (found, _) = engine.look_into(&copy, "").expect("a whole copy");
                    assert!(
                        found.number >= applied.number,
                        "it ends at {found:?}, and {applied:?} was there"
                    );
                }
            });
        }
    });
}
