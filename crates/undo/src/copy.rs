//! Copies the selected keys from the temporary store to a server, one page at a time. For each
//! page, it chooses the destination keys, looks them up on the server, and then writes the entries.

use std::collections::HashMap;

use bytes::Bytes;
use kvstore_client::{Client, PageQuery};
use kvstore_service::Session;
use kvstore_storage::{Clock as _, SystemClock};
use kvstore_transfer::{IMPORT_BATCH_ITEMS_MAX, NamedKey, ProgressAmount};
use kvstore_types::{Consistency, Entry, Key, KeyRange, Projection, RangeQuery, Timestamp, escape};

use crate::{
    expired_fields::without_expired_fields, frontend::UndoFrontend, key_copy::KeyCopy,
    mode::UndoMode, report::UndoReport, selection::UndoSelection, writer::PageWriter,
};

#[derive(Clone, Copy)]
pub(crate) struct PrefixCopy<'a> {
    pub(crate) source: &'a Session<'a>,
    pub(crate) target: &'a Client,
    pub(crate) selection: &'a UndoSelection,
    pub(crate) mode: UndoMode,
    pub(crate) frontend: &'a dyn UndoFrontend,
}

/// The selected, unexpired entries on one page of the source.
struct SourcePage {
    entries: Vec<Entry>,
    /// The full Redis names of the keys that were shortened because those names are too long.
    redis_names: HashMap<Key, Bytes>,
    /// The key after which the next page starts, unless this page is the last one.
    next: Option<Key>,
    read_at: Timestamp,
}

impl PrefixCopy<'_> {
    /// Copies all pages. After an error, `report` shows what had been done until then.
    pub(crate) async fn run(&self, report: &mut UndoReport) -> anyhow::Result<()> {
        let mut query = RangeQuery {
            limit: IMPORT_BATCH_ITEMS_MAX,
            projection: if self.mode.is_dry_run { Projection::Header } else { Projection::Full },
            ..RangeQuery::of(KeyRange::prefix(&self.selection.prefix))
        };
        let mut progress = self.frontend.start_progress();
        let mut done = ProgressAmount::default();

        loop {
            let page = self.read_page(&query).await?;
            query.after.clone_from(&page.next);
            for entry in &page.entries {
                done.entries += 1;
                done.bytes += entry.header.value_len;
            }

            let mut copies = self.plan_copies(page, report)?;
            self.mark_existing_destinations(&mut copies).await?;
            let mut writer = PageWriter {
                source: self.source,
                target: self.target,
                mode: self.mode,
                frontend: self.frontend,
                report,
            };
            writer.write(&copies).await?;
            progress.update(done);

            if query.after.is_none() {
                progress.end(done);
                return Ok(());
            }
        }
    }

    async fn read_page(&self, query: &RangeQuery) -> anyhow::Result<SourcePage> {
        let mut page = self.source.read_range(query, Consistency::Linearizable).await?.page;

        // A store that has been closed for a long time does not trust the clock at first, so it may
        // return expired entries.
        let now = SystemClock::default().wall();
        page.entries
            .retain(|entry| entry.header.is_live(now) && self.selection.includes(&entry.key));

        // This shortens the page if the names are large.
        let redis_names = self.source.names_on_page(&mut page).await?.into_iter().collect();
        Ok(SourcePage { entries: page.entries, redis_names, next: page.next, read_at: now })
    }

    /// Chooses the destination of each entry. An entry without a valid destination counts as
    /// failed.
    fn plan_copies(
        &self,
        page: SourcePage,
        report: &mut UndoReport,
    ) -> anyhow::Result<Vec<KeyCopy>> {
        let mut copies = Vec::new();
        for entry in page.entries {
            let Some(entry) = without_expired_fields(entry, page.read_at) else { continue };

            let redis_name =
                page.redis_names.get(&entry.key).map(|name| escape::to_text(name).into());
            let from = NamedKey { key: entry.key.clone(), redis_name };
            match self.selection.destination(from, self.frontend) {
                Ok(to) => copies.push(KeyCopy { entry, to, destination_exists: false }),
                Err(reason) => report.fail(&entry.key, &reason, self.frontend)?,
            }
        }
        Ok(copies)
    }

    /// Lists the server's keys from the lowest to the highest destination, to find out which of the
    /// destinations exist.
    async fn mark_existing_destinations(&self, copies: &mut [KeyCopy]) -> anyhow::Result<()> {
        let mut unseen: HashMap<Key, &mut KeyCopy> =
            copies.iter_mut().map(|copy| (copy.to.key.clone(), copy)).collect();
        let query = PageQuery {
            start: unseen.keys().min().cloned(),
            end: unseen.keys().max().cloned(),
            keys_only: true,
            ..PageQuery::default()
        };

        let mut pages = self.target.pages(&query);
        while !unseen.is_empty() {
            let Some(page) = pages.next_page().await? else { break };
            for entry in &page {
                if let Some(copy) = unseen.remove(&entry.key) {
                    copy.destination_exists = true;
                }
            }
        }
        Ok(())
    }
}
