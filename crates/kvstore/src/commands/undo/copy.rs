//! Copies a prefix from a local store to a server. Every write is conditional, so a key that an
//! application creates during the copy is kept too.

use std::collections::HashSet;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use kvstore_client::{Client, ClientError, CollectionSummary, EncodedItems, PageQuery};
use kvstore_service::Session;
use kvstore_storage::{Clock as _, SystemClock};
use kvstore_transfer::{IMPORT_BATCH_BYTES_MAX, IMPORT_BATCH_ITEMS_MAX, ProgressAmount};
use kvstore_types::{Consistency, Entry, Key, KeyRange, MediaType, RangeQuery};

use super::collections::{copy_collection, new_idempotency_key};
use crate::{client_args::server::explain, terminal::progress::TerminalProgress};

#[derive(Default, Clone, Copy)]
pub(super) struct CopyCounts {
    pub(super) copied: u64,
    /// The keys of the source that the server already has.
    pub(super) existing: u64,
}

pub(super) struct PrefixCopy<'a> {
    pub(super) source: Session<'a>,
    pub(super) target: &'a Client,
    pub(super) overwrites: bool,
    pub(super) is_dry_run: bool,
    pub(super) counts: CopyCounts,
}

#[derive(serde::Serialize)]
struct PutItem<'a> {
    key: &'a str,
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
    pub(super) async fn run(
        &mut self,
        prefix: &str,
        progress: &mut TerminalProgress,
    ) -> anyhow::Result<()> {
        let mut query = RangeQuery {
            limit: IMPORT_BATCH_ITEMS_MAX,
            ..RangeQuery::of(KeyRange::prefix(prefix))
        };
        let mut done = ProgressAmount::default();
        loop {
            let mut page = self.source.read_range(&query, Consistency::Linearizable).await?.page;
            // A store that has been closed for a long time does not trust the clock at first.
            let now = SystemClock::default().wall();
            page.entries.retain(|entry| entry.header.is_live(now));
            self.copy_page(prefix, &page.entries).await?;
            done.entries += page.entries.len() as u64;
            done.bytes += page.entries.iter().map(|entry| entry.header.value_len).sum::<u64>();
            progress.update(done);
            query.after = page.next;
            if query.after.is_none() {
                progress.end(done);
                return Ok(());
            }
        }
    }

    async fn copy_page(&mut self, prefix: &str, entries: &[Entry]) -> anyhow::Result<()> {
        let (missing, overwrites) = (self.missing_keys(prefix, entries).await?, self.overwrites);
        self.counts.existing += (entries.len() - missing.len()) as u64;
        let wanted = entries.iter().filter(|entry| overwrites || missing.contains(&entry.key));
        if self.is_dry_run {
            self.counts.copied += wanted.count() as u64;
            return Ok(());
        }
        let mut items = EncodedItems::default();
        for entry in wanted {
            let content_type = entry.media_type.as_ref().map(MediaType::as_str);
            let value = entry.value.as_deref().unwrap_or_default();
            if CollectionSummary::of(content_type, value).is_some_and(|head| head.is_paged) {
                let is_copied =
                    copy_collection(&self.source, self.target, entry, overwrites).await?;
                self.counts.copied += u64::from(is_copied);
                self.counts.existing += u64::from(!is_copied);
                continue;
            }
            if items.bytes() + value.len() > IMPORT_BATCH_BYTES_MAX {
                self.put(std::mem::take(&mut items)).await?;
            }
            items.push(&serde_json::to_vec(&PutItem {
                key: entry.key.as_str(),
                value: BASE64_STANDARD.encode(value),
                encoding: "base64",
                content_type,
                expires_at: entry.header.expires_at.map(kvstore_archive::format_time),
                if_none_match: (!overwrites).then_some("*"),
            })?);
        }
        self.put(items).await
    }

    async fn missing_keys<'e>(
        &self,
        prefix: &str,
        entries: &'e [Entry],
    ) -> anyhow::Result<HashSet<&'e Key>> {
        let mut missing: HashSet<_> = entries.iter().map(|entry| &entry.key).collect();
        let [start, end] = [entries.first(), entries.last()].map(|entry| Some(entry?.key.clone()));
        let query = PageQuery {
            start,
            end,
            prefix: Some(prefix.into()),
            keys_only: true,
            ..PageQuery::default()
        };
        let mut pages = self.target.pages(&query);
        while !missing.is_empty()
            && let Some(page) = pages.next_page().await.map_err(explain)?
        {
            for entry in page {
                missing.remove(&entry.key);
            }
        }
        Ok(missing)
    }

    /// Writes the items, except for those whose keys have been created since they were listed.
    async fn put(&mut self, mut items: EncodedItems) -> anyhow::Result<()> {
        while !items.is_empty()
            && let Err(error) =
                self.target.batch_encoded(&items, Some(&new_idempotency_key()?)).await
        {
            let ClientError::ConditionFailed { problem, .. } = &error else {
                return Err(explain(error));
            };
            let failed: HashSet<usize> = (problem.errors.iter())
                .filter_map(|error| error.pointer.as_ref()?.split('/').nth(2)?.parse().ok())
                .collect();
            let rest = items.filter(|index| !failed.contains(&index));
            if rest.len() == items.len() {
                return Err(explain(error));
            }
            self.counts.existing += (items.len() - rest.len()) as u64;
            items = rest;
        }
        self.counts.copied += items.len() as u64;
        Ok(())
    }
}
