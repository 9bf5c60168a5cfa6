//! Change feed for clients: each call gives the changes after the ones before, and for a reader from the beginning the entries before them.
//!
//! **From the beginning.** A place is one in the history, and the last key whose entry was given. What a reader holds is this: the keys up to
//! that one as they were at the place, or later. A page moves both on. It reads the next entries, then the changes since the place, of
//! which it gives those of known keys: other keys are still to come as entries. So
//!
//! - nothing is missed: entries are read after the place was reached, and each later change of a known key comes as one;
//! - a reader can go away after any page. The changes need to be kept since its last page alone, and not since its first: however many
//!   entries there are, it gets on;
//! - a change may come after an entry that shows it already, as changes do after an interruption. Once all keys are known, and the changes
//!   have come up to an end that was asked for after the last entries were read, the reader has what the store had: it is `current`.
//!
//! Where the changes after its place are not kept any more, a reader from the beginning gets the entries anew. The page says `reset`, since
//! keys that were deleted meanwhile are not named by any. Its place moves on once that page is given, so that the word is not lost.

use std::{sync::Arc, time::Duration};

use kvstore_storage::{Reason, Reservation, Reserved, Store, StoreError};
use kvstore_types::{
    ChangeEvent, ChangesCursor, Consistency, FeedPage, FeedQuery, KeyRange, KnownKeys, Projection,
    RangeQuery,
};
use tokio::{sync::OwnedSemaphorePermit, time::Instant};
use tokio_util::sync::CancellationToken;

use crate::{
    Caller, Demand, Permission, Service, ServiceError, Session, messages, read_range::read_page,
};

/// Between two looks whether there is memory for changes.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long a read skips changes that its client must not see, before it returns an empty page.
const SKIP_TIME_MAX: Duration = Duration::from_secs(1);

/// Which changes, and in what form.
#[derive(Debug, Clone)]
pub struct ChangesQuery {
    /// The place to begin after. Where there is none, it is that of now, or the beginning.
    pub after: Option<ChangesCursor>,
    /// Begins with the entries that are there, and again where the changes after its place are not kept.
    pub from_beginning: bool,
    /// What the keys begin with.
    pub prefix: Box<str>,
    /// After so many changes a page ends with the batch that it is in. It holds as many entries besides.
    pub limit: usize,
    /// Entries with their values, or without.
    pub projection: Projection,
}

/// Changes in the order of their commits.
pub struct ChangesPage {
    /// What became of keys; first those that are given as they are.
    pub events: Vec<ChangeEvent>,
    /// The place after them. It moves on also where there is none.
    pub next: ChangesCursor,
    /// The reader, which is one from the beginning, knows all that was there when it asked.
    pub is_current: bool,
    /// What the reader knew before does not count any more: the entries come anew.
    pub is_reset: bool,
    /// Whether it tells anything but a place.
    pub has_updates: bool,
    /// The page's shares of the budget; to be kept until it is sent.
    pub reservations: Vec<Reservation>,
}

impl ChangesPage {
    /// A page that tells a place alone.
    #[must_use]
    pub const fn empty(next: ChangesCursor) -> Self {
        Self {
            events: Vec::new(),
            next,
            is_current: false,
            is_reset: false,
            has_updates: false,
            reservations: Vec::new(),
        }
    }
}

/// A client that follows the changes.
pub struct Watcher {
    store: Arc<dyn Store>,
    cursor: ChangesCursor,
    range: KeyRange,
    query: ChangesQuery,
    /// Whether the reader was told that it knows all.
    is_current: bool,
    /// Whether it returns the entries of messages as they are stored.
    is_internal: bool,
    stopping: CancellationToken,
    /// The rights of its client have ended.
    revocation: CancellationToken,
    /// One of a limited number, for those that wait.
    _permit: Option<OwnedSemaphorePermit>,
}

impl Session<'_> {
    /// Lets a client read the changes, and wait for more.
    ///
    /// # Errors
    /// It waits, and too many do already; or the store keeps no changes.
    pub fn watch(&self, query: ChangesQuery, waits: bool) -> Result<Watcher, ServiceError> {
        let range = KeyRange::prefix(&query.prefix);
        self.caller.check_range(Permission::Read, &range)?;
        let permit =
            waits.then(|| Arc::clone(&self.watcher_permits).try_acquire_owned()).transpose();
        let permit = permit.map_err(|_| Reason::TooManyListeners)?;
        // Asked in any case: a store that keeps none says so at once.
        let feed = self.store.changes_end()?;
        let known = if query.from_beginning { KnownKeys::None } else { KnownKeys::All };
        let cursor = query.after.clone().unwrap_or(ChangesCursor { feed, known });
        let (store, stopping, revocation) =
            (Arc::clone(&self.store), self.stopping.clone(), self.caller.revocation());
        Ok(Watcher {
            store,
            cursor,
            range,
            query,
            is_current: false,
            is_internal: false,
            stopping,
            revocation,
            _permit: permit,
        })
    }

    /// Starts one watcher for the messages of all channels. Pass its events to [`Channel::messages`](crate::Channel::messages). It checks
    /// no permissions, so the protocol must call [`Caller::may_read`] for each client that receives a message.
    ///
    /// # Errors
    /// The store keeps no changes.
    pub fn watch_messages(&self) -> Result<Watcher, ServiceError> {
        let prefix = messages::PREFIX.into();
        let query = ChangesQuery {
            after: None,
            from_beginning: false,
            prefix,
            limit: 1_000,
            projection: Projection::Full,
        };
        Ok(Watcher {
            is_internal: true,
            ..self.enter(Caller::unrestricted(), Demand::Control)?.watch(query, false)?
        })
    }
}

impl Service {
    /// Whether the store has a change feed.
    #[must_use]
    pub fn has_change_feed(&self) -> bool {
        !matches!(self.store.changes_end(), Err(StoreError::NotSupported(_)))
    }

    /// The number of the last log record that this node has applied. A watcher has seen it once its cursor has the same number.
    ///
    /// # Errors
    /// The store has no change feed.
    pub fn last_record(&self) -> Result<u64, ServiceError> {
        Ok(self.store.changes_end()?.record)
    }

    /// Ends all waiting for changes: for a shutdown.
    pub fn stop_watchers(&self) {
        self.stopping.cancel();
    }
}

impl Watcher {
    /// The place up to which changes were given.
    #[must_use]
    pub const fn cursor(&self) -> &ChangesCursor {
        &self.cursor
    }

    /// The next page. Where there are no changes, or no memory for them, it waits for as long as this; then the page is empty, or refused.
    /// `None` once the server stops, or the client's rights end.
    ///
    /// # Errors
    /// The changes after the place are not kept any more, or the store failed.
    pub async fn next(&mut self, wait: Duration) -> Result<Option<ChangesPage>, ServiceError> {
        let deadline = Instant::now() + wait;
        let page = tokio::select! {
            biased;
            () = self.stopping.cancelled() => return Ok(None),
            () = self.revocation.cancelled() => return Ok(None),
            page = self.page_after(&self.cursor, deadline) => page,
        };
        let mut page = match page {
            Err(ServiceError::Store(StoreError::Purged)) if self.query.from_beginning => {
                let restart =
                    ChangesCursor { feed: self.store.changes_end()?, known: KnownKeys::None };
                ChangesPage { is_reset: true, ..self.page_after(&restart, deadline).await? }
            }
            page => page?,
        };
        page.has_updates =
            !page.events.is_empty() || page.is_reset || (page.is_current && !self.is_current);
        self.is_current |= page.is_current;
        self.cursor = page.next.clone();
        Ok(Some(page))
    }

    async fn page_after(
        &self,
        cursor: &ChangesCursor,
        deadline: Instant,
    ) -> Result<ChangesPage, ServiceError> {
        let mut page = ChangesPage::empty(cursor.clone());
        let is_listing = cursor.known != KnownKeys::All;
        if is_listing {
            let after =
                if let KnownKeys::UpTo(key) = &cursor.known { Some(key.clone()) } else { None };
            let (limit, projection) = (self.query.limit, self.query.projection);
            let scan =
                RangeQuery { after, limit, projection, ..RangeQuery::of(self.range.clone()) };
            let Reserved { value: entries, reservation } =
                read_page(&*self.store, &scan, Consistency::Linearizable).await?;
            page.events.extend(entries.entries.into_iter().map(ChangeEvent::Put));
            page.next.known = entries.next.map_or(KnownKeys::All, KnownKeys::UpTo);
            page.reservations.push(reservation);
        }
        let end = self.store.changes_end()?;
        let Reserved { value: changes, reservation } = match self
            .changes_after(cursor, if is_listing { Instant::now() } else { deadline })
            .await
        {
            // The entries are an answer without them.
            Err(error) if is_listing && error.is_retryable() => return Ok(page),
            changes => changes?,
        };
        page.events.extend(
            changes.events.into_iter().filter(|event| page.next.known.contain(event.key())),
        );
        page.next.feed = changes.next;
        page.reservations.push(reservation);
        let is_caught_up = page.next.known == KnownKeys::All && changes.next.record >= end.record;
        page.is_current = is_caught_up && (is_listing || self.query.from_beginning);
        Ok(page)
    }

    async fn changes_after(
        &self,
        cursor: &ChangesCursor,
        deadline: Instant,
    ) -> Result<Reserved<FeedPage>, ServiceError> {
        let ChangesQuery { prefix, limit, projection, .. } = &self.query;
        let mut query = FeedQuery {
            after: cursor.feed,
            prefix: prefix.clone(),
            limit: *limit,
            projection: *projection,
        };
        let skip_deadline = deadline.max(Instant::now() + SKIP_TIME_MAX);
        loop {
            let wait = deadline.saturating_duration_since(Instant::now());
            let mut page = match self
                .store
                .read_changes(query.clone(), wait)
                .await
                .map_err(ServiceError::from)
            {
                Err(error) if error.is_retryable() && !wait.is_zero() => {
                    tokio::time::sleep(RETRY_DELAY.min(wait)).await;
                    continue;
                }
                page => page?,
            };
            let events = std::mem::take(&mut page.value.events);
            if self.is_internal || events.is_empty() {
                page.value.events = events;
                return Ok(page);
            }
            let visible = events.into_iter().filter(|event| !event.key().is_of_access_document());
            page.value
                .events
                .extend(visible.filter_map(|event| messages::for_watcher(event, prefix)));
            // Hidden changes must neither end a long poll nor make the client think that it has caught up.
            if !page.value.events.is_empty() || Instant::now() >= skip_deadline {
                return Ok(page);
            }
            query.after = page.value.next;
        }
    }
}
