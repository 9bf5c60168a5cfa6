//! Locates and reads the large values that RocksDB stores in blob files, so that `damage.rs` can
//! test them for corruption and name them in its log messages.

use kvstore_storage::owner_record_of;
use kvstore_types::Key;
use rocksdb::{DB, Error, ReadOptions};

use crate::{
    rocksdb::{column_families::VALUES, options::column_family::BLOB_BYTES_MIN},
    tables::{
        entry_record::EntryRecord,
        layout::{parse_value_key, value_key},
    },
};

/// Returns the storage key of an entry's value if the value is large enough for a blob file. An
/// invalid entry yields `None`, because no value can be located from it.
pub(super) fn blob_value_key(key: &[u8], record: &[u8]) -> Option<Vec<u8>> {
    let key = Key::from_stored(key).ok()?;
    let header = EntryRecord::decode(record).ok()?.header;
    (header.value_len >= BLOB_BYTES_MIN).then(|| value_key(&key, header.revision))
}

pub(super) fn read_value(db: &DB, stored_key: &[u8]) -> Result<(), Error> {
    let Some(values) = db.cf_handle(VALUES) else { return Ok(()) };
    db.get_pinned_cf_opt(values, stored_key, &uncached()).map(drop)
}

pub(super) fn uncached() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options
}

/// Returns the key that a user must delete, which for an element is the key of its collection.
pub(super) fn visible_key(db: &DB, stored_key: &[u8]) -> Option<String> {
    let (key, _) = parse_value_key(stored_key).ok()?;
    let Some(owner) = owner_record_of(key.as_str()) else { return Some(key.as_str().to_owned()) };

    // The value of a collection's owner record is the key of the collection.
    let record = db.get_pinned(owner).ok()??;
    let collection_key = EntryRecord::decode(&record).ok()?.inline?;
    Some(String::from_utf8_lossy(collection_key).into_owned())
}
