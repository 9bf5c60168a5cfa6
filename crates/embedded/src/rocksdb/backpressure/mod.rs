//! Makes writes wait while RocksDB's write buffers are full, which bounds their memory.
//! `compaction_throttle.rs` does the same for compaction that falls behind.
//!
//! RocksDB's own mechanism, `allow_stall`, waits for memory without triggering a flush. It can
//! therefore hang if several column families each stay below their own limit
//! (facebook/rocksdb#11780). The wait in this module is short enough for a client to tolerate.

pub(crate) mod compaction_throttle;

use std::time::Duration;

use rocksdb::{DB, WriteBatch, WriteBufferManager};

use super::options::without_wal;

const PAUSE: Duration = Duration::from_millis(1);
/// After this many pauses the write proceeds anyway. RocksDB still limits each column family, and
/// exceeding the budget briefly is better than blocking all writes.
const PAUSES_MAX: u32 = 1_000;

/// Returns whether `bytes` more would exceed the write buffers' budget before the current flush
/// ends.
pub(crate) fn awaits_flush(buffers: &WriteBufferManager, db: &DB, bytes: u64) -> bool {
    let exceeds_budget = buffers.get_usage() as u64 + bytes > buffers.get_buffer_size() as u64;
    exceeds_budget && is_running(db, "rocksdb.num-running-flushes")
}

/// Returns whether a property that counts background jobs is above zero.
pub(super) fn is_running(db: &DB, property: &str) -> bool {
    matches!(db.property_int_value(property), Ok(Some(jobs)) if jobs > 0)
}

/// Waits until the write buffers have free capacity, a write fails, or the wait times out.
#[expect(
    clippy::disallowed_methods,
    reason = "this polls with a deadline, because RocksDB provides no notification"
)]
pub(crate) fn wait_for_capacity(buffers: &WriteBufferManager, db: &DB) {
    for _ in 0..PAUSES_MAX {
        if buffers.get_usage() < buffers.get_buffer_size() {
            return;
        }

        // An empty write makes RocksDB check whether a flush is due. If it fails, the next real
        // write reports the error.
        let written = db.write_opt(WriteBatch::default(), &without_wal());
        if written.is_err() {
            return;
        }
        std::thread::sleep(PAUSE);
    }
}
