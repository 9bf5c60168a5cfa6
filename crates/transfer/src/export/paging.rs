//! `Transfer`: passes over the pages of a range, with progress and a note of how far the file is. It does not know what is made of a page.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::Context;
use kvstore_client::{Backoff, Client, PageQuery, Pages, RawPage};
use kvstore_types::limits::PAGE_ENTRIES_MAX;
use parking_lot::Mutex;
use tokio::task::{JoinHandle, spawn_blocking};

use super::{part::Part, state::Reached};
use crate::{
    frontend::{Frontend, ProgressReporter},
    limits::EXPORT_PAGE_BYTES,
    retry::Outage,
};

/// Entries of the first page, from which the size of the others is told.
const FIRST_PAGE_ENTRIES: usize = 500;
const TICK: Duration = Duration::from_millis(500);
/// Between two notes of how far the part is.
const KEEP_EVERY: Duration = Duration::from_secs(1);

pub(super) struct Transfer<'a> {
    client: Client,
    query: PageQuery,
    frontend: &'a dyn Frontend,
    outage: Outage,
    watch: Watch,
}

/// How a pass over the range ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PassEnd {
    Complete,
    /// By a signal; what was written then is whole.
    Interrupted,
}

impl<'a> Transfer<'a> {
    pub(super) fn new(
        client: Client,
        query: PageQuery,
        frontend: &'a dyn Frontend,
        outage: Outage,
        progress: Box<dyn ProgressReporter>,
        reached: Arc<Mutex<Reached>>,
        part: Option<Arc<Part>>,
    ) -> Self {
        let query = PageQuery { page_entries_max: Some(FIRST_PAGE_ENTRIES), ..query };
        Self {
            client,
            query,
            frontend,
            outage,
            watch: Watch { progress, reached, part, keeping: None, kept_at: Instant::now() },
        }
    }

    /// Gives how far it came.
    pub(super) async fn end(mut self) -> Reached {
        self.watch.end().await
    }

    /// Gives every page to `write`, on a thread that may block. Nothing is being written any more when it ends.
    pub(super) async fn pass<S: Send + 'static>(
        &mut self,
        sink: S,
        write: fn(S, &RawPage) -> anyhow::Result<S>,
    ) -> anyhow::Result<(S, PassEnd)> {
        let mut pages = self.client.pages(&self.query);
        let mut signals = self.frontend.register_signals().context("signals can't be caught")?;
        let mut ticks = tokio::time::interval(TICK);
        let mut writing = spawn_blocking(move || Ok(sink));
        let mut limit = FIRST_PAGE_ENTRIES;
        let mut end = PassEnd::Complete;
        loop {
            let page = {
                let next = next_page(&mut pages, &self.outage);
                tokio::pin!(next);
                loop {
                    tokio::select! {
                        page = &mut next => break page,
                        _ = signals.next() => {
                            end = PassEnd::Interrupted;
                            break Ok(None);
                        }
                        _ = ticks.tick() => if let Err(error) = self.watch.tick().await { break Err(error) },
                    }
                }
            };
            let sink: S = writing.await.context("the thread that writes ended")??;
            let Some(page) = page? else { return Ok((sink, end)) };
            limit = (limit.saturating_mul(EXPORT_PAGE_BYTES) / page.bytes().max(1))
                .clamp(1, PAGE_ENTRIES_MAX);
            pages.limit(limit);
            writing = spawn_blocking(move || write(sink, &page));
        }
    }
}

/// Shows how far an export is, and keeps a note of it.
struct Watch {
    progress: Box<dyn ProgressReporter>,
    reached: Arc<Mutex<Reached>>,
    part: Option<Arc<Part>>,
    /// A note on its way to the disk, which is not waited for.
    keeping: Option<JoinHandle<anyhow::Result<()>>>,
    kept_at: Instant,
}

impl Watch {
    async fn tick(&mut self) -> anyhow::Result<()> {
        let reached = self.reached.lock().clone();
        self.progress.at(reached.amount());
        let Some(part) = self.part.clone().filter(|_| self.kept_at.elapsed() >= KEEP_EVERY) else {
            return Ok(());
        };
        if self.keeping.as_ref().is_some_and(|keeping| !keeping.is_finished()) {
            return Ok(());
        }
        self.settle().await?;
        self.kept_at = Instant::now();
        self.keeping = Some(spawn_blocking(move || part.keep(&reached)));
        Ok(())
    }

    /// Waits until no note is on its way.
    async fn settle(&mut self) -> anyhow::Result<()> {
        let Some(keeping) = self.keeping.take() else { return Ok(()) };
        keeping.await.context("the thread that keeps the state ended")?
    }

    /// Gives how far it came.
    async fn end(&mut self) -> Reached {
        // A note that failed is made again.
        let _ = self.settle().await;
        let reached: Reached = self.reached.lock().clone();
        self.progress.end(reached.amount());
        reached
    }
}

/// The next page, waited for while the server is away.
async fn next_page(pages: &mut Pages, outage: &Outage) -> anyhow::Result<Option<RawPage>> {
    let mut backoff = Backoff::default();
    loop {
        match pages.next_raw().await {
            Ok(page) => {
                outage.is_over();
                return Ok(page);
            }
            Err(error) => match outage.wait(&error, &mut backoff) {
                Some(wait) => tokio::time::sleep(wait).await,
                None => return Err(error.into()),
            },
        }
    }
}
