//! Reads the store contents for verification. It lists all of the workload's keys, and cross-checks
//! a sample of them with GET requests.

use std::time::Instant;

use anyhow::Context as _;
use kvstore_client::{Client, PageQuery};

use crate::verify::{ReadEntry, ReadInterval, StoreContents, expiry_of};
use crate::workload::{PREFIX, request};

/// The store contents under the workload's prefix, and the interval in which they were read.
pub(crate) struct StoreScan {
    pub(crate) contents: StoreContents,
    pub(crate) interval: ReadInterval,
}

/// Every nth key is also read with a GET request.
const SAMPLE_EVERY: usize = 8;

/// Lists all entries and cross-checks a sample of them with GET requests.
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
            let expires_at = expiry_of(&entry);
            let value = entry.value.context("a listed entry has no value")?;
            let read = ReadEntry { revision: entry.revision.0, value, expires_at };
            let duplicate = contents.insert(entry.key.as_str().to_owned(), read);
            anyhow::ensure!(
                duplicate.is_none(),
                "the listing contains {:?} twice",
                entry.key.as_str()
            );
        }
    }
    let interval = ReadInterval { began, ended: Instant::now() };
    for (name, entry) in contents.iter().filter(|(_, entry)| !entry.has_ttl()).step_by(SAMPLE_EVERY)
    {
        let value = request::get(client, name).await?;
        anyhow::ensure!(
            value.as_ref() == Some(&entry.value),
            "a GET of {name:?} does not match the listing"
        );
    }
    Ok(StoreScan { contents, interval })
}

/// Deletes the keys left by earlier runs.
pub(crate) async fn clear(client: &Client) -> anyhow::Result<()> {
    for name in scan(client).await?.contents.keys() {
        request::delete(client, name).await.with_context(|| format!("deleting {name}"))?;
    }
    Ok(())
}
