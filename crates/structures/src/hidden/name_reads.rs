//! Reads the original names of listed keys from their [name records](super::long_names).

use bytes::Bytes;
use futures_util::future::try_join_all;
use kvstore_storage::{RejectionReason, Store, StoreError};
use kvstore_types::{Consistency, Entry, Key, Projection, redis_names::is_shortened};

use super::{long_names::LongName, part_keys::name_record_key, visible_page::PageSource};
use crate::limits::NAMES_PER_READ_MAX;

/// Returns the original names of the leading keys of `keys`, with `None` for a key that is not
/// shortened or has no record. The result covers at least one key, but is shorter than `keys` if
/// one read cannot fetch all records. The caller must then ask again for the remaining keys.
pub async fn read_names(
    source: PageSource<'_>,
    keys: &[Key],
) -> Result<Vec<Option<Bytes>>, StoreError> {
    let mut records = read_first_records(source, keys).await?.into_iter();

    let mut names = Vec::new();
    for key in keys {
        if !is_shortened(key.as_str()) {
            names.push(None);
            continue;
        }

        // The result ends before the first shortened key that the read did not cover.
        let Some(record) = records.next() else { break };
        let name = record.as_ref().map(LongName::from_record).transpose()?;
        names.push(name.as_ref().map(LongName::name));
    }
    Ok(names)
}

/// Reads the records of the first shortened keys. If they need too much memory, it reads fewer.
async fn read_first_records(
    source: PageSource<'_>,
    keys: &[Key],
) -> Result<Vec<Option<Entry>>, StoreError> {
    let mut count = NAMES_PER_READ_MAX;
    loop {
        let shortened = keys.iter().filter(|key| is_shortened(key.as_str()));
        let record_keys: Vec<Key> = shortened.take(count).map(name_record_key).collect();
        if record_keys.is_empty() {
            return Ok(Vec::new());
        }

        match source.read_many(&record_keys).await {
            Err(error) if count > 1 && needs_too_much_memory(&error) => {
                count = record_keys.len().div_ceil(4)
            }
            read => return Ok(read?.value),
        }
    }
}

fn needs_too_much_memory(error: &StoreError) -> bool {
    matches!(error, StoreError::TooLarge { .. })
        || error.rejection_reason() == Some(RejectionReason::MemoryFull)
}

/// Returns the size of each key's name record, or 0 if it has none, without reading the names.
pub async fn record_sizes(store: &dyn Store, entries: &[Entry]) -> Result<Vec<u64>, StoreError> {
    // The caller has read the keys from this node, and each name record was written with its key.
    let consistency = store.consistency_after(Consistency::Linearizable);

    let mut sizes = Vec::with_capacity(entries.len());
    for entries in entries.chunks(NAMES_PER_READ_MAX) {
        let reads = entries.iter().map(|Entry { key, .. }| async move {
            if !is_shortened(key.as_str()) {
                return Ok(0);
            }
            let record = store.read(&name_record_key(key), Projection::Header, consistency).await?;
            Ok::<_, StoreError>(record.map_or(0, |record| record.header.value_len))
        });
        sizes.extend(try_join_all(reads).await?);
    }
    Ok(sizes)
}
