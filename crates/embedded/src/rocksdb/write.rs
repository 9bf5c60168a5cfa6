//! What records of the log are in RocksDB: one write brings it to the state after the last of them. Nothing is read or decided here.

use kvstore_storage::EngineError;
use rocksdb::WriteBatch;

use super::layout::{
    ENTRIES, EXPIRY, META, META_PREFIX, POSITION, Placement, REQUESTS, Record, VALUES, encode_expiry, expiry_key, queue_key, record_key,
    value_key,
};
use crate::{
    durable::database::Database,
    log::commit_record::{RequestChange, Stored, request_bytes},
    write_back::{dirty::Dirty, entry_cache::Cached},
};

/// The write that brings RocksDB up to what the log has.
pub(crate) fn batch(database: &Database, dirty: &Dirty) -> Result<WriteBatch, EngineError> {
    // Looked up by name once, not for each change.
    let (entries, values, expiry) = (database.family(ENTRIES)?, database.family(VALUES)?, database.family(EXPIRY)?);
    let (requests, meta) = (database.family(REQUESTS)?, database.family(META)?);
    let (mut write, mut encoded) = (WriteBatch::with_capacity_bytes(dirty.bytes), Vec::new());
    // In their order: write buffers then find the place of a key from that of the one before (`INSERT_HINT`).
    for (first, last) in dirty.by_key() {
        let key = &last.key;
        if let Some(Stored { revision, expires_at, is_out_of_line }) = first.before {
            if is_out_of_line {
                write.delete_cf(values, value_key(key, revision));
            }
            if let Some(at) = expires_at {
                write.delete_cf(expiry, expiry_key(key, revision, at));
            }
        }
        let Some(Cached { header, value }) = &last.now.entry else {
            write.delete_cf(entries, key);
            continue;
        };
        Record::encode(header, value, &mut encoded);
        write.put_cf(entries, key, &encoded);
        let placement = Placement::of(header.value_len);
        if placement == Placement::OutOfLine {
            write.put_cf(values, value_key(key, header.revision), &value.bytes);
        }
        if let Some(at) = header.expires_at {
            write.put_cf(expiry, expiry_key(key, header.revision, at), encode_expiry(placement));
        }
    }
    for change in &dirty.requests {
        match change {
            RequestChange::Kept { key, record, ended } => {
                if let Some(ended) = ended {
                    write.delete_cf(requests, queue_key(*ended, key.as_str()));
                }
                let bytes = record.encode();
                write.put_cf(requests, queue_key(record.stamp, key.as_str()), request_bytes(key.as_str(), bytes.len()).to_le_bytes());
                write.put_cf(requests, record_key(key.as_str()), bytes);
            }
            RequestChange::Forgotten { key, stamp } => {
                write.delete_cf(requests, queue_key(*stamp, key.as_str()));
                write.delete_cf(requests, record_key(key.as_str()));
            }
        }
    }
    for (name, value) in &dirty.meta {
        write.put_cf(meta, [META_PREFIX, name].concat(), value);
    }
    if let Some(tip) = &dirty.tip {
        write.put_cf(meta, POSITION, tip.encode());
    }
    Ok(write)
}
