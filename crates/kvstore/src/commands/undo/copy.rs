//! Copies the selected keys from a local store to a server. Without `--overwrite`, every write is
//! conditional, so even a key that an application creates during the copy is kept.
//!
//! The source is read one page at a time. For each page, `plan_copies` chooses the destination
//! keys, `find_existing` looks them up on the server, and `copy_page` writes each entry in one of
//! three ways:
//!
//! - A paged collection, whose elements are stored outside its entry, takes several requests.
//! - A small hash with field TTLs fits in its entry, but needs its own append requests.
//! - All other entries are written in batches.
//!
//! The report counts a key as kept if the server's value stays in place, and as failed if the key
//! cannot be copied for a reason that does not affect other keys. Any other error ends the undo.

use std::collections::HashMap;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use futures_util::future::join_all;
use kvstore_client::{Client, ClientError, CollectionSummary, EncodedItems, PageQuery};
use kvstore_service::Session;
use kvstore_storage::{Clock as _, SystemClock};
use kvstore_transfer::{
    IMPORT_BATCH_BYTES_MAX, IMPORT_BATCH_ITEMS_MAX, ItemsRequest, NamedKey, ProgressAmount,
    send_items,
};
use kvstore_types::{
    Consistency, Entry, Key, KeyRange, MediaType, Page, Projection, RangeQuery, escape,
};

use super::{
    collections::{CollectionCopyOutcome, copy_collection, new_idempotency_key},
    field_ttls::{HashCopy, uses_field_ttls, without_expired_ttls},
    report::{UndoMode, UndoReport},
    selection::UndoSelection,
};
use crate::{
    client_args::server::explain, commands::restore::warn, terminal::progress::TerminalProgress,
};

/// The number of hashes with field TTLs that are copied at once. Each one needs its own requests.
const CONCURRENT_HASHES_MAX: usize = 16;

pub(super) struct PrefixCopy<'a> {
    pub(super) source: Session<'a>,
    pub(super) target: &'a Client,
    pub(super) selection: &'a UndoSelection,
    pub(super) mode: UndoMode,
    pub(super) report: UndoReport,
}

/// An entry of the source and its destination.
struct KeyCopy {
    entry: Entry,
    to: NamedKey,
    /// Whether the server had the destination when the page was compared.
    exists: bool,
}

/// The entries that wait to be written in one request.
#[derive(Default)]
struct PendingBatch<'a> {
    copies: Vec<&'a KeyCopy>,
    value_bytes: usize,
}

/// An item of a batch request.
#[derive(serde::Serialize)]
struct PutItem<'a> {
    key: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    redis_name: Option<&'a str>,
    value: String,
    encoding: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    if_none_match: Option<&'static str>,
}

impl PrefixCopy<'_> {
    pub(super) async fn run(&mut self, progress: &mut TerminalProgress) -> anyhow::Result<()> {
        let mut query = RangeQuery {
            limit: IMPORT_BATCH_ITEMS_MAX,
            projection: if self.mode.is_dry_run { Projection::Header } else { Projection::Full },
            ..RangeQuery::of(KeyRange::prefix(&self.selection.prefix))
        };
        let mut done = ProgressAmount::default();

        loop {
            let mut page = self.source.read_range(&query, Consistency::Linearizable).await?.page;
            let mut copies = self.plan_copies(&mut page, &mut done).await?;
            self.find_existing(&mut copies).await?;
            self.copy_page(&copies).await?;
            progress.update(done);

            query.after = page.next;
            if query.after.is_none() {
                progress.end(done);
                return Ok(());
            }
        }
    }

    /// Takes the selected entries out of `page`, adds them to `done` and chooses their
    /// destinations. An entry without a valid destination counts as failed.
    async fn plan_copies(
        &mut self,
        page: &mut Page,
        done: &mut ProgressAmount,
    ) -> anyhow::Result<Vec<KeyCopy>> {
        // A store that has been closed for a long time does not trust the clock at first, so it may
        // return expired entries.
        let now = SystemClock::default().wall();
        page.entries
            .retain(|entry| entry.header.is_live(now) && self.selection.includes(&entry.key));
        let names: HashMap<_, _> = self.source.names_on_page(page).await?.into_iter().collect();

        let mut copies = Vec::new();
        for entry in std::mem::take(&mut page.entries) {
            done.entries += 1;
            done.bytes += entry.header.value_len;
            let Some(entry) = without_expired_ttls(entry, now) else { continue };

            let redis_name = names.get(&entry.key).map(|name| escape::to_text(name).into());
            match self.selection.destination(NamedKey { key: entry.key.clone(), redis_name }) {
                Ok(to) => copies.push(KeyCopy { entry, to, exists: false }),
                Err(reason) => self.fail(&entry.key, &reason)?,
            }
        }
        Ok(copies)
    }

    /// Marks the copies whose destinations already exist on the server.
    async fn find_existing(&self, copies: &mut [KeyCopy]) -> anyhow::Result<()> {
        // List the server's keys from the lowest to the highest destination.
        let mut unseen: HashMap<&Key, &mut bool> =
            copies.iter_mut().map(|copy| (&copy.to.key, &mut copy.exists)).collect();
        let start = unseen.keys().copied().min().cloned();
        let end = unseen.keys().copied().max().cloned();
        let query = PageQuery { start, end, keys_only: true, ..PageQuery::default() };

        let mut pages = self.target.pages(&query);
        while !unseen.is_empty() {
            let Some(page) = pages.next_page().await.map_err(explain)? else { break };
            for entry in &page {
                if let Some(exists) = unseen.remove::<Key>(&entry.key) {
                    *exists = true;
                }
            }
        }
        Ok(())
    }

    async fn copy_page(&mut self, copies: &[KeyCopy]) -> anyhow::Result<()> {
        let mut batch = PendingBatch::default();
        let mut small_hashes = Vec::new();
        for copy in copies {
            if copy.exists && !self.mode.overwrites {
                self.report.keep(&copy.to.key, &copy.entry);
            } else if self.mode.is_dry_run {
                self.count_as_copied(copy);
            } else if copy.is_paged_collection() {
                self.copy_paged_collection(copy).await?;
            } else if uses_field_ttls(&copy.entry) {
                small_hashes.push(copy);
            } else {
                self.add_to_batch(&mut batch, copy).await?;
            }
        }

        self.write_batch(batch).await?;
        self.copy_small_hashes(&small_hashes).await
    }

    async fn copy_paged_collection(&mut self, copy: &KeyCopy) -> anyhow::Result<()> {
        let result = if uses_field_ttls(&copy.entry) {
            self.hash_copy(copy).run().await
        } else {
            let overwrites = self.mode.overwrites;
            copy_collection(&self.source, &copy.entry, self.target, &copy.to, overwrites).await
        };
        self.record_collection(copy, result)
    }

    /// Copies small hashes with field TTLs, which a batch cannot store.
    async fn copy_small_hashes(&mut self, hashes: &[&KeyCopy]) -> anyhow::Result<()> {
        for chunk in hashes.chunks(CONCURRENT_HASHES_MAX) {
            let results = join_all(chunk.iter().map(|copy| self.hash_copy(copy).run())).await;
            for (copy, result) in chunk.iter().zip(results) {
                self.record_collection(copy, result)?;
            }
        }
        Ok(())
    }

    const fn hash_copy<'c>(&'c self, copy: &'c KeyCopy) -> HashCopy<'c> {
        HashCopy {
            source: &self.source,
            head: &copy.entry,
            client: self.target,
            to: &copy.to,
            overwrites: self.mode.overwrites,
        }
    }

    fn record_collection(
        &mut self,
        copy: &KeyCopy,
        result: anyhow::Result<CollectionCopyOutcome>,
    ) -> anyhow::Result<()> {
        match result {
            Ok(CollectionCopyOutcome::Copied) => self.count_as_copied(copy),
            Ok(CollectionCopyOutcome::Expired) => {}
            Err(error) => {
                // Only an error from the server can be specific to this key. Any other error ends
                // the undo.
                let client_error = error.downcast::<ClientError>()?;
                self.skip(copy, client_error)?;
            }
        }
        Ok(())
    }

    /// Adds `copy` to the batch. If the value does not fit, writes the batch first.
    async fn add_to_batch<'a>(
        &mut self,
        batch: &mut PendingBatch<'a>,
        copy: &'a KeyCopy,
    ) -> anyhow::Result<()> {
        let value_bytes = copy.value().len();
        if batch.value_bytes + value_bytes > IMPORT_BATCH_BYTES_MAX {
            self.write_batch(std::mem::take(batch)).await?;
        }

        batch.value_bytes += value_bytes;
        batch.copies.push(copy);
        Ok(())
    }

    /// Writes the entries, except for those whose keys have been created since they were listed. A
    /// rejected batch is halved until the cause is a single key.
    async fn write_batch(&mut self, batch: PendingBatch<'_>) -> anyhow::Result<()> {
        if batch.copies.is_empty() {
            return Ok(());
        }

        let mut unsent = vec![batch.copies.as_slice()];
        while let Some(part) = unsent.pop() {
            let items = encode_items(part, self.mode)?;
            let request = ItemsRequest::Batch(&new_idempotency_key()?);
            let Err(error) = send_items(self.target, &items, request).await else {
                for copy in part {
                    self.count_as_copied(copy);
                }
                continue;
            };

            if let [only_copy] = part {
                self.skip(only_copy, error)?;
            } else if concerns_some_keys(&error) {
                // `unsent` is a stack, so this order sends the first half first.
                let (first_half, second_half) = part.split_at(part.len() / 2);
                unsent.push(second_half);
                unsent.push(first_half);
            } else {
                return Err(explain(error));
            }
        }
        Ok(())
    }

    fn count_as_copied(&mut self, copy: &KeyCopy) {
        self.report.copied += 1;
        if copy.exists {
            self.report.overwritten += 1;
        }
    }

    /// Records a rejected key, or returns the error if it would affect the other keys too.
    fn skip(&mut self, copy: &KeyCopy, error: ClientError) -> anyhow::Result<()> {
        if matches!(error, ClientError::ConditionFailed { .. }) {
            self.report.keep(&copy.to.key, &copy.entry);
            return Ok(());
        }
        if concerns_some_keys(&error) {
            return self.fail(&copy.to.key, &error.to_string());
        }
        Err(explain(error).context(format!("cannot copy {:?}", copy.to.key)))
    }

    fn fail(&mut self, key: &Key, reason: &str) -> anyhow::Result<()> {
        self.report.failed += 1;
        Ok(warn(&format!("cannot copy {key:?}: {reason}"))?)
    }
}

impl KeyCopy {
    /// Returns the value, which is empty in a dry run because that reads only the headers.
    fn value(&self) -> &[u8] {
        self.entry.value.as_deref().unwrap_or_default()
    }

    fn content_type(&self) -> Option<&str> {
        self.entry.media_type.as_ref().map(MediaType::as_str)
    }

    /// Returns whether the entry is a collection whose elements are stored outside the entry.
    fn is_paged_collection(&self) -> bool {
        CollectionSummary::of(self.content_type(), self.value())
            .is_some_and(|summary| summary.is_paged)
    }

    fn to_item(&self, mode: UndoMode) -> PutItem<'_> {
        PutItem {
            key: self.to.key.as_str(),
            redis_name: self.to.redis_name.as_deref(),
            value: BASE64_STANDARD.encode(self.value()),
            encoding: "base64",
            content_type: self.content_type(),
            expires_at: self.entry.header.expires_at.map(kvstore_archive::format_time),
            if_none_match: (!mode.overwrites).then_some("*"),
        }
    }
}

fn encode_items(copies: &[&KeyCopy], mode: UndoMode) -> serde_json::Result<EncodedItems> {
    let mut items = EncodedItems::for_undo();
    for copy in copies {
        items.push(&serde_json::to_vec(&copy.to_item(mode))?);
    }
    Ok(items)
}

/// Returns whether individual items can cause the error, so that the others may succeed without
/// them. The statuses mean an invalid item, a failed precondition, and too much data.
const fn concerns_some_keys(error: &ClientError) -> bool {
    matches!(error.status(), Some(400 | 412 | 413))
}
