//! Reads the contents of the store for verification: all pages of the load's keys, and a sample of the keys by GET as a cross-check.

use std::time::Instant;

use anyhow::Context as _;
use kvstore_client::{Client, PageQuery};

use crate::verify::{ReadEntry, ReadInterval, StoreContents};
use crate::workload::{PREFIX, request};

/// The contents of the store under the load's prefix, and the time of reading.
pub(crate) struct StoreScan {
    pub(crate) contents: StoreContents,
    pub(crate) interval: ReadInterval,
}

/// One key in this many is also read by GET.
const SAMPLE_EVERY: usize = 8;

/// Reads all pages, and a sample of the keys by GET.
pub(crate) async fn scan(client: &Client) -> anyhow::Result<StoreScan> {
    let began = Instant::now();
    let mut contents = StoreContents::new();
    let query = PageQuery {
        prefix: Some(PREFIX.to_owned()),
        page_entries_max: Some(100),
        ..PageQuery::default()
    };
    let mut pages = client.pages(&query);
    while let Some(page) = pages.next_page().await.context("reading a page")? {
        for entry in page {
            let value = entry.value.context("an entry of a page has no value")?;
            let read = ReadEntry {
                revision: entry.revision.0,
                value,
                has_ttl: entry.expires_at.is_some(),
            };
            let duplicate = contents.insert(entry.key.as_str().to_owned(), read);
            anyhow::ensure!(duplicate.is_none(), "the pages name {:?} twice", entry.key.as_str());
        }
    }
    let interval = ReadInterval { began, ended: Instant::now() };
    for (name, entry) in contents.iter().filter(|(_, entry)| !entry.has_ttl).step_by(SAMPLE_EVERY) {
        let value = request::get(client, name).await?;
        anyhow::ensure!(
            value.as_ref() == Some(&entry.value),
            "{name:?} read alone is not what the page said"
        );
    }
    Ok(StoreScan { contents, interval })
}

/// Deletes the keys of earlier runs.
pub(crate) async fn clear(client: &Client) -> anyhow::Result<()> {
    for name in scan(client).await?.contents.keys() {
        request::delete(client, name).await.with_context(|| format!("deleting {name}"))?;
    }
    Ok(())
}
