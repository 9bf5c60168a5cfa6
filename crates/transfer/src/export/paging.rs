//! Lists the key range of an export page by page. Each page is written on a blocking thread while
//! the next page is fetched.

use anyhow::Context;
use kvstore_client::{Backoff, Client, PageQuery, Pages, RawPage};
use kvstore_types::limits::PAGE_ENTRIES_MAX;
use tokio::task::spawn_blocking;

use super::{
    monitor::{ExportMonitor, RequestOutcome},
    salvage::Salvage,
};
use crate::{limits::EXPORT_PAGE_BYTES, retry::OutageTracker};

/// The number of entries in the first page. Its size in bytes determines how many entries the next
/// page requests.
const FIRST_PAGE_ENTRIES: usize = 500;
pub(super) const WRITER_FAILED: &str = "the writer thread failed";

pub(super) struct PageFetcher<'a> {
    pub(super) client: Client,
    pub(super) query: PageQuery,
    pub(super) outage: OutageTracker,
    pub(super) monitor: ExportMonitor<'a>,
    /// Set if unreadable data is skipped.
    pub(super) salvage: Option<Salvage>,
}

/// The outcome of one pass over the range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PassOutcome {
    Complete,
    /// A signal stopped the pass. Every page that was started has been written completely.
    Interrupted,
}

impl PageFetcher<'_> {
    /// Calls `write` for every page, on a blocking thread. No write is in progress when this
    /// function returns.
    pub(super) async fn for_each_page<S: Send + 'static>(
        &mut self,
        sink: S,
        write: fn(S, &RawPage) -> anyhow::Result<S>,
    ) -> anyhow::Result<(S, PassOutcome)> {
        let mut limit = FIRST_PAGE_ENTRIES;
        let query = PageQuery { page_entries_max: Some(limit), ..self.query.clone() };
        let mut listing = match &self.salvage {
            Some(salvage) => Listing::Salvaged { salvage, remaining_range: query },
            None => Listing::Plain(self.client.pages(&query).with_redis_names().with_field_ttls()),
        };
        self.monitor.watch_signals()?;

        // The sink moves to the writer thread and back for each page. Before the first page, a task
        // that only returns the sink stands in for the previous write.
        let mut writing = spawn_blocking(move || Ok(sink));

        loop {
            let fetched = self.monitor.run(listing.next_page(limit, &self.outage)).await;
            let sink: S = writing.await.context(WRITER_FAILED)??;

            let page = match fetched? {
                RequestOutcome::Finished(Some(page)) => page,
                RequestOutcome::Finished(None) => return Ok((sink, PassOutcome::Complete)),
                RequestOutcome::Interrupted => return Ok((sink, PassOutcome::Interrupted)),
            };

            limit = next_page_limit(limit, &page);
            writing = spawn_blocking(move || write(sink, &page));
        }
    }
}

/// The position of a pass in its key range.
enum Listing<'a> {
    Plain(Pages),
    /// Unreadable data is skipped.
    Salvaged {
        salvage: &'a Salvage,
        remaining_range: PageQuery,
    },
}

impl Listing<'_> {
    /// Returns a page of at most `limit` entries, or `None` at the end of the range.
    async fn next_page(
        &mut self,
        limit: usize,
        outage: &OutageTracker,
    ) -> anyhow::Result<Option<RawPage>> {
        match self {
            Self::Plain(pages) => {
                pages.limit(limit);
                fetch_with_retries(pages, outage).await
            }
            Self::Salvaged { salvage, remaining_range } => {
                Ok(salvage.next_page(remaining_range, limit).await?)
            }
        }
    }
}

/// Fetches the next page, retrying while the server is unavailable.
async fn fetch_with_retries(
    pages: &mut Pages,
    outage: &OutageTracker,
) -> anyhow::Result<Option<RawPage>> {
    let mut backoff = Backoff::default();
    loop {
        match pages.next_raw().await {
            Ok(page) => {
                outage.record_success();
                return Ok(page);
            }
            Err(error) => match outage.retry_delay(&error, &mut backoff) {
                Some(wait) => tokio::time::sleep(wait).await,
                None => return Err(error.into()),
            },
        }
    }
}

/// Scales the number of entries that `page` was requested with, so that the next page has about
/// [`EXPORT_PAGE_BYTES`].
fn next_page_limit(limit: usize, page: &RawPage) -> usize {
    let scaled = limit.saturating_mul(EXPORT_PAGE_BYTES) / page.bytes().max(1);
    scaled.clamp(1, PAGE_ENTRIES_MAX)
}
