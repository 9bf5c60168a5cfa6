//! Copies the selected keys from a local store to a server. Every write is conditional, so a key
//! that an application creates during the copy is kept too.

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
    collections::{copy_collection, new_idempotency_key},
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
        // A store that has been closed for a long time does not trust the clock at first.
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
        let mut missing: HashMap<_, _> =
            copies.iter_mut().map(|copy| (&copy.to.key, &mut copy.exists)).collect();
        let start = missing.keys().min().copied().cloned();
        let end = missing.keys().max().copied().cloned();
        let query = PageQuery { start, end, keys_only: true, ..PageQuery::default() };

        let mut pages = self.target.pages(&query);
        while !missing.is_empty()
            && let Some(page) = pages.next_page().await.map_err(explain)?
        {
            for entry in &page {
                if let Some(exists) = missing.remove::<Key>(&entry.key) {
                    *exists = true;
                }
            }
        }
        Ok(())
    }

    async fn copy_page(&mut self, copies: &[KeyCopy]) -> anyhow::Result<()> {
        let UndoMode { overwrites, is_dry_run } = self.mode;
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        let mut hashes = Vec::new();

        for copy @ KeyCopy { entry, to, exists } in copies {
            let content_type = entry.media_type.as_ref().map(MediaType::as_str);
            let value = entry.value.as_deref().unwrap_or_default();

            if *exists && !overwrites {
                self.report.keep(&to.key, entry);
            } else if is_dry_run {
                self.count_as_copied(copy);
            } else if CollectionSummary::of(content_type, value).is_some_and(|head| head.is_paged) {
                let result = if uses_field_ttls(entry) {
                    self.hash_copy(copy).run().await
                } else {
                    copy_collection(&self.source, entry, self.target, to, overwrites).await
                };
                self.record_collection(copy, result)?;
            } else if uses_field_ttls(entry) {
                hashes.push(copy);
            } else {
                if batch_bytes + value.len() > IMPORT_BATCH_BYTES_MAX {
                    self.put(std::mem::take(&mut batch)).await?;
                    batch_bytes = 0;
                }
                batch_bytes += value.len();
                batch.push(copy);
            }
        }

        self.put(batch).await?;
        self.copy_small_hashes(&hashes).await
    }

    /// Copies small hashes with field TTLs, which a batch cannot store.
    async fn copy_small_hashes(&mut self, hashes: &[&KeyCopy]) -> anyhow::Result<()> {
        for group in hashes.chunks(CONCURRENT_HASHES_MAX) {
            let results = join_all(group.iter().map(|copy| self.hash_copy(copy).run())).await;
            for (copy, result) in group.iter().zip(results) {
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

    /// Records the result of copying a collection, which is `false` if the collection has expired.
    fn record_collection(
        &mut self,
        copy: &KeyCopy,
        result: anyhow::Result<bool>,
    ) -> anyhow::Result<()> {
        match result {
            Ok(true) => self.count_as_copied(copy),
            Ok(false) => {}
            Err(error) => self.skip(copy, error.downcast()?)?,
        }
        Ok(())
    }

    /// Writes the entries, except for those whose keys have been created since they were listed. A
    /// rejected batch is halved until the cause is a single key.
    async fn put(&mut self, batch: Vec<&KeyCopy>) -> anyhow::Result<()> {
        let mut parts = vec![batch];
        while let Some(part) = parts.pop() {
            if part.is_empty() {
                continue;
            }

            let mut items = EncodedItems::for_undo();
            for copy in &part {
                items.push(&serde_json::to_vec(&copy.to_item(self.mode))?);
            }

            let request = ItemsRequest::Batch(&new_idempotency_key()?);
            match (send_items(self.target, &items, request).await, &*part) {
                (Ok(_), _) => {
                    for copy in &part {
                        self.count_as_copied(copy);
                    }
                }
                (Err(error), [copy]) => self.skip(copy, error)?,
                (Err(error), _) if concerns_some_keys(&error) => {
                    parts.extend(part.rchunks(part.len().div_ceil(2)).map(<[_]>::to_vec));
                }
                (Err(error), _) => return Err(explain(error)),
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
        match error {
            ClientError::ConditionFailed { .. } => self.report.keep(&copy.to.key, &copy.entry),
            _ if concerns_some_keys(&error) => self.fail(&copy.to.key, &error.to_string())?,
            _ => return Err(explain(error).context(format!("cannot copy {:?}", copy.to.key))),
        }
        Ok(())
    }

    fn fail(&mut self, key: &Key, reason: &str) -> anyhow::Result<()> {
        self.report.failed += 1;
        Ok(warn(&format!("cannot copy {key:?}: {reason}"))?)
    }
}

impl KeyCopy {
    fn to_item(&self, mode: UndoMode) -> PutItem<'_> {
        PutItem {
            key: self.to.key.as_str(),
            redis_name: self.to.redis_name.as_deref(),
            value: BASE64_STANDARD.encode(self.entry.value.as_deref().unwrap_or_default()),
            encoding: "base64",
            content_type: self.entry.media_type.as_ref().map(MediaType::as_str),
            expires_at: self.entry.header.expires_at.map(kvstore_archive::format_time),
            if_none_match: (!mode.overwrites).then_some("*"),
        }
    }
}

const fn concerns_some_keys(error: &ClientError) -> bool {
    matches!(error.status(), Some(400 | 412 | 413))
}
