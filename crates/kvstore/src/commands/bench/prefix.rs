//! Examines the keys under the benchmark's prefix before a run, and deletes the records after it.

use anyhow::bail;
use indicatif::ProgressBar;
use kvstore_client::{Client, PageQuery};
use kvstore_types::{Key, limits::PAGE_ENTRIES_MAX};

use super::{
    records::BenchRecords,
    retry::{next_page_with_retries, with_retries},
};
use crate::client_args::hints::explain;

/// The number of keys that the cleanup deletes in one batch.
const DELETE_BATCH_KEYS: usize = 1_000;

/// The contents of the prefix before the benchmark starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PrefixContents {
    Nothing,
    /// Only benchmark records.
    Records,
    /// A key that the benchmark did not create.
    Foreign(Key),
}

/// Scans the keys under the prefix, stopping at the first one that the benchmark did not
/// create.
pub(super) async fn inspect_prefix(
    records: &BenchRecords,
    client: &Client,
) -> anyhow::Result<PrefixContents> {
    let mut pages = client.pages(&list_query(records));
    let mut found = PrefixContents::Nothing;
    while let Some(entries) = pages.next_page().await.map_err(explain)? {
        for entry in entries {
            if !records.is_record_key(&entry.key) {
                return Ok(PrefixContents::Foreign(entry.key));
            }
            found = PrefixContents::Records;
        }
    }
    Ok(found)
}

/// Checks that the first and last records exist.
pub(super) async fn check_loaded(records: &BenchRecords, client: &Client) -> anyhow::Result<()> {
    let last_number = records.loaded().saturating_sub(1);
    let keys = [records.key(0)?, records.key(last_number)?];
    let entries = client.read_many(&keys).await.map_err(explain)?;
    if entries.iter().any(Option::is_none) {
        bail!(
            "could not find {} records under {:?}; omit --no-load, or set --records to the \
             number that was loaded",
            records.loaded(),
            records.prefix()
        );
    }
    Ok(())
}

/// Deletes all benchmark records under the prefix, including those of earlier runs. Other keys
/// are left untouched.
pub(super) async fn delete_records(
    records: &BenchRecords,
    client: &Client,
    bar: &ProgressBar,
) -> anyhow::Result<()> {
    let mut pages = client.pages(&list_query(records));
    while let Some(entries) = next_page_with_retries(&mut pages).await? {
        let keys = entries.into_iter().map(|entry| entry.key);
        let keys: Vec<Key> = keys.filter(|key| records.is_record_key(key)).collect();

        for batch in keys.chunks(DELETE_BATCH_KEYS) {
            with_retries(|| client.delete_many(batch, None)).await.map_err(explain)?;
            bar.inc(batch.len() as u64);
        }
    }
    Ok(())
}

/// Returns the query that lists all keys under the prefix.
fn list_query(records: &BenchRecords) -> PageQuery {
    PageQuery {
        prefix: Some(records.prefix().to_owned()),
        keys_only: true,
        page_entries_max: Some(PAGE_ENTRIES_MAX),
        ..PageQuery::default()
    }
}
