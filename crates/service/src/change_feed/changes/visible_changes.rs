//! Reads the changes from the store's feed that a watcher's client may see.
//!
//! Hidden keys are removed, such as the [parts](kvstore_structures::part_keys) of collections. A large hash
//! appears in the feed without its fields, so its JSON object is assembled before the page is
//! returned.

use std::time::Duration;

use kvstore_storage::ReservedRead;
use kvstore_structures::{ServiceError, messages, part_keys::is_part};
use kvstore_types::{ChangeEvent, ChangesCursor, FeedPage, FeedQuery};
use tokio::time::Instant;

use super::{ChangesQuery, Watcher};
use crate::collections::{AssembledPage, WatchedDocuments};

/// The delay before retrying a read that failed with a retryable error, such as an exhausted memory
/// budget.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long a read skips changes that its client must not see, before it returns an empty page.
const SKIP_TIME_MAX: Duration = Duration::from_secs(1);
/// The factor by which a read reduces its limit if the assembled page would be too large.
const LIMIT_REDUCTION_FACTOR: usize = 8;

impl Watcher {
    /// Reads the next changes that the client may see, and waits for them until `deadline`.
    /// Retryable errors are retried until then too.
    pub(super) async fn changes_after(
        &self,
        cursor: &ChangesCursor,
        deadline: Instant,
    ) -> Result<ReservedRead<FeedPage>, ServiceError> {
        let ChangesQuery { ref prefix, limit, projection, .. } = self.query;
        let mut query = FeedQuery { after: cursor.feed, prefix: prefix.clone(), limit, projection };
        let mut documents = WatchedDocuments::default();
        let skip_deadline = deadline.max(Instant::now() + SKIP_TIME_MAX);

        loop {
            let wait = deadline.saturating_duration_since(Instant::now());
            let mut page = match self.read_feed(&query, wait).await {
                Ok(page) => page,
                Err(error) => {
                    wait_to_retry(error, wait).await?;
                    continue;
                }
            };
            // An internal watcher gets the events unfiltered.
            if self.is_internal || page.value.events.is_empty() {
                return Ok(page);
            }

            let visible = visible_events(std::mem::take(&mut page.value.events), prefix);
            match documents.assemble(&self.service, &query, visible).await {
                Ok(AssembledPage::Events(events)) => {
                    if !events.is_empty() || Instant::now() >= skip_deadline {
                        page.value.events = events;
                        return Ok(page);
                    }
                    // Every change was hidden, so keep reading. An empty page would end a long poll
                    // early, or make the client think that it has caught up.
                    query.after = page.value.next;
                }
                Ok(AssembledPage::Outdated) => {
                    // The page must extend to a later change of a hash. Asking for the end of the
                    // feed makes the store catch up with that change. This happens at most once.
                    let _ = self.service.store.changes_end().await;
                }
                Ok(AssembledPage::TooLarge) => {
                    // The limit shrinks every time, and a page with limit 1 is never too large.
                    query.limit = (query.limit / LIMIT_REDUCTION_FACTOR).max(1);
                }
                Err(error) => wait_to_retry(error, wait).await?,
            }
        }
    }

    /// Reads one unfiltered page, with the messages of each batch in the order of publication.
    async fn read_feed(
        &self,
        query: &FeedQuery,
        wait: Duration,
    ) -> Result<ReservedRead<FeedPage>, ServiceError> {
        let mut page = self.service.store.read_changes(query.clone(), wait).await?;
        if !self.service.store.capabilities().store_wide_order {
            messages::sort_within_batches(&mut page.value.events);
        }
        Ok(page)
    }
}

/// Waits before a retry. Returns `error` instead if it is permanent or no time is left.
async fn wait_to_retry(error: ServiceError, time_left: Duration) -> Result<(), ServiceError> {
    if !error.is_retryable() || time_left.is_zero() {
        return Err(error);
    }
    tokio::time::sleep(RETRY_DELAY.min(time_left)).await;
    Ok(())
}

/// Returns the changes as a client that watches `prefix` may see them.
fn visible_events(events: Vec<ChangeEvent>, prefix: &str) -> Vec<ChangeEvent> {
    events
        .into_iter()
        .filter(|event| !event.key().is_of_access_document() && !is_part(event.key().as_str()))
        .filter_map(|event| messages::for_watcher(event, prefix))
        .collect()
}
