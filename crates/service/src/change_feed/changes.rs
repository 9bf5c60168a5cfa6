//! The change feed for clients. Each call returns the changes that follow those of the previous
//! call. A client can also request an initial listing of the existing entries.
//!
//! **Initial listing.** The cursor consists of a position in the log (`feed`) and the last key that
//! has been listed (`known`). The invariant is that for every key up to the last listed one, the
//! client has a state that is at least as recent as the log position. Each page advances both parts
//! of the cursor. It lists the next entries, and then reads the changes since the log position and
//! returns those for keys that have already been listed. Other keys will be listed later. This has
//! three consequences:
//!
//! - No change is missed, because a listed entry is never older than the cursor's log position, and
//!   every later change to a listed key is delivered.
//! - A client can disconnect after any page. Changes must be retained only since its last page and
//!   not since its first, so the listing completes regardless of the number of entries.
//! - A change may arrive after an entry that already reflects it, just as it may after a reconnect.
//!   The client is `current` once all keys are listed and the changes have reached a log end that
//!   was sampled after the last entries were read.
//!
//! If the changes after the cursor are no longer retained, a client that requested an initial
//! listing receives all entries again. That page has `reset` set, because no change will report the
//! keys that were deleted in the gap. The cursor advances only when that page has been returned, so
//! the flag cannot be lost.
//!
//! **Large hashes.** A large collection keeps its elements in hidden entries (*parts*), and the
//! entry under its key only refers to them. Clients see a hash as one JSON object, so the service
//! *assembles* that object from the parts before it returns a page.

use std::{sync::Arc, time::Duration};

use kvstore_storage::{RejectionReason, Reservation, ReservedRead, StoreError};
use kvstore_types::{
    ChangeEvent, ChangesCursor, Consistency, FeedPage, FeedQuery, KeyRange, KnownKeys, Projection,
    RangeQuery, Revision,
};
use tokio::{sync::OwnedSemaphorePermit, time::Instant};
use tokio_util::sync::CancellationToken;

use crate::{
    Caller, Permission, ResourceDemand, Service, ServiceError, Session,
    change_feed::messages,
    collections::{AssembledPage, WatchedDocuments, is_part},
    entries::read_range::page::read_page,
};

/// The delay before retrying a read that failed with a retryable error, such as an exhausted memory
/// budget.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long a read skips changes that its client must not see, before it returns an empty page.
const SKIP_TIME_MAX: Duration = Duration::from_secs(1);
/// The factor by which a read reduces its limit if the assembled page would be too large.
const LIMIT_REDUCTION_FACTOR: usize = 8;

/// The parameters of a change feed request.
#[derive(Debug, Clone)]
pub struct ChangesQuery {
    /// The cursor to continue from. If it is `None`, the feed starts at the current position, with
    /// an initial listing if `from_beginning` is set.
    pub after: Option<ChangesCursor>,
    /// Whether to start by listing the existing entries, and to list them again if the changes
    /// after the cursor are no longer retained.
    pub from_beginning: bool,
    /// Only keys with this prefix are returned.
    pub prefix: Box<str>,
    /// A page ends once it has this many changes, but a batch is never split. The page may also
    /// contain this many listed entries.
    pub limit: usize,
    /// Whether entries include their values.
    pub projection: Projection,
}

/// One page of changes, in commit order.
pub struct ChangesPage {
    /// The listed entries, followed by the changes.
    pub events: Vec<ChangeEvent>,
    /// The cursor for the next page. It advances even if there are no events.
    pub next: ChangesCursor,
    /// Whether the initial listing is complete and the client has caught up with the changes.
    pub is_current: bool,
    /// Whether the listing has restarted, so the client must discard the entries that it received
    /// earlier.
    pub is_reset: bool,
    /// Whether the page contains anything other than a new cursor.
    pub has_updates: bool,
    /// The page's memory reservations, which must be held until it has been sent.
    pub reservations: Vec<Reservation>,
}

impl ChangesPage {
    /// Creates a page that contains only a cursor.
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

    /// Appends changes and advances the cursor. `last_record` is the sampled end of the log, and
    /// the client is current if the changes reach it. With `None`, the page is not marked as
    /// current.
    fn add_changes(&mut self, changes: ReservedRead<FeedPage>, last_record: Option<u64>) {
        let ReservedRead { value: changes, reservation } = changes;

        // The changes of keys that are not listed yet are left out, because the listing covers
        // them.
        self.events.extend(
            changes.events.into_iter().filter(|event| self.next.known.contain(event.key())),
        );
        self.next.feed = changes.next;
        self.reservations.push(reservation);
        self.is_current = last_record.is_some_and(|last| changes.next.record >= last);
    }
}

/// A client's subscription to the change feed.
pub struct Watcher {
    service: Service,
    cursor: ChangesCursor,
    range: KeyRange,
    query: ChangesQuery,
    /// Whether the client has already been notified that it is current.
    is_current: bool,
    /// Whether events are returned unfiltered, so that published messages appear as the entries in
    /// which they are stored.
    is_internal: bool,
    /// Canceled when the client's token is revoked or expires.
    revocation: CancellationToken,
    /// The permit that counts a waiting watcher against the watcher limit.
    _permit: Option<OwnedSemaphorePermit>,
}

impl Session<'_> {
    /// Creates a watcher for the change feed. Set `waits` if the client will wait for new changes.
    ///
    /// # Errors
    /// Fails if `waits` is set and too many watchers are already waiting, or if the store has no
    /// change feed.
    pub async fn watch(&self, query: ChangesQuery, waits: bool) -> Result<Watcher, ServiceError> {
        let range = KeyRange::prefix(&query.prefix);
        self.caller.check_range(Permission::Read, &range)?;

        let permit = if waits { Some(self.acquire_watcher_permit()?) } else { None };
        self.store.check_change_feed()?;

        let known = if query.from_beginning { KnownKeys::None } else { KnownKeys::All };
        let cursor = match query.after.clone() {
            Some(cursor) => cursor,
            None => ChangesCursor { feed: self.store.changes_end().await?, known },
        };

        Ok(Watcher {
            service: Service::clone(self),
            cursor,
            range,
            query,
            is_current: false,
            is_internal: false,
            revocation: self.caller.revocation(),
            _permit: permit,
        })
    }

    /// Starts one watcher for the messages of all channels. Pass its events to
    /// [`Channel::messages`](crate::Channel::messages). It checks no permissions, so the protocol
    /// must call [`Caller::may_read`] for each client that receives a message.
    ///
    /// # Errors
    /// Fails if the store has no change feed.
    pub async fn watch_messages(&self) -> Result<Watcher, ServiceError> {
        self.watch_internally(messages::PREFIX, Projection::Full).await
    }
}

impl Service {
    /// Starts one watcher for the headers of all entries, which checks no permissions.
    ///
    /// # Errors
    /// Fails if the store has no change feed.
    pub async fn watch_headers(&self) -> Result<Watcher, ServiceError> {
        self.watch_internally("", Projection::Header).await
    }

    fn acquire_watcher_permit(&self) -> Result<OwnedSemaphorePermit, RejectionReason> {
        let permits = Arc::clone(&self.watcher_permits);
        permits.try_acquire_owned().map_err(|_| RejectionReason::TooManyListeners)
    }

    async fn watch_internally(
        &self,
        prefix: &str,
        projection: Projection,
    ) -> Result<Watcher, ServiceError> {
        let prefix = prefix.into();
        let query =
            ChangesQuery { after: None, from_beginning: false, prefix, limit: 1_000, projection };

        // An internal watcher does not count against the limit on waiting clients.
        let session = self.enter(Caller::unrestricted(), ResourceDemand::Control)?;
        let waits = false;
        Ok(Watcher { is_internal: true, ..session.watch(query, waits).await? })
    }

    /// Returns a token that is canceled when clients must stop waiting, at shutdown.
    #[must_use]
    pub const fn stopping(&self) -> &CancellationToken {
        &self.stopping
    }

    /// Returns whether the store has a change feed.
    #[must_use]
    pub fn has_change_feed(&self) -> bool {
        !matches!(self.store.check_change_feed(), Err(StoreError::NotSupported(_)))
    }

    /// Checks that the store's change feed is available.
    ///
    /// # Errors
    /// Fails with the cause if it is not.
    pub fn check_change_feed(&self) -> Result<(), ServiceError> {
        Ok(self.store.check_change_feed()?)
    }

    /// Returns the number of the last log record that this node has applied. A watcher has seen
    /// that record once its cursor has the same number.
    ///
    /// # Errors
    /// Fails if the store has no change feed.
    pub async fn last_record(&self) -> Result<u64, ServiceError> {
        Ok(self.store.changes_end().await?.record)
    }

    /// See [`crate::Store::latest_revision`].
    ///
    /// # Errors
    /// Fails if the change feed is unavailable.
    pub async fn latest_revision(&self) -> Result<Revision, ServiceError> {
        self.store.check_change_feed()?;
        Ok(self.store.latest_revision().await?)
    }

    /// Ends all waiting watchers during shutdown.
    pub fn stop_watchers(&self) {
        self.stopping.cancel();
    }
}

impl Watcher {
    /// Returns the cursor after the last page that was returned.
    #[must_use]
    pub const fn cursor(&self) -> &ChangesCursor {
        &self.cursor
    }

    /// Returns the next page, or `None` if the server is shutting down or the client's token is no
    /// longer valid.
    ///
    /// If there are no changes, this waits for up to `wait` and then returns an empty page. If the
    /// memory budget is exhausted, it waits just as long and then fails.
    ///
    /// # Errors
    /// Fails if the changes after the cursor are no longer retained, or if the store fails.
    pub async fn next(&mut self, wait: Duration) -> Result<Option<ChangesPage>, ServiceError> {
        let deadline = Instant::now() + wait;
        let page = tokio::select! {
            biased;
            () = self.service.stopping.cancelled() => return Ok(None),
            () = self.revocation.cancelled() => return Ok(None),
            page = self.page_after(&self.cursor, deadline) => page,
        };

        let mut page = match page {
            Err(ServiceError::Store(StoreError::Purged)) if self.query.from_beginning => {
                let feed = self.service.store.changes_end().await?;
                let restart = ChangesCursor { feed, known: KnownKeys::None };
                ChangesPage { is_reset: true, ..self.page_after(&restart, deadline).await? }
            }
            page => page?,
        };

        let has_become_current = page.is_current && !self.is_current;
        page.has_updates = !page.events.is_empty() || page.is_reset || has_become_current;
        self.is_current |= page.is_current;
        self.cursor = page.next.clone();
        Ok(Some(page))
    }

    /// Builds one page from the next listed entries, if a listing is in progress, and the changes.
    async fn page_after(
        &self,
        cursor: &ChangesCursor,
        deadline: Instant,
    ) -> Result<ChangesPage, ServiceError> {
        if cursor.known == KnownKeys::All {
            self.following_page(cursor, deadline).await
        } else {
            self.listing_page(cursor).await
        }
    }

    /// Builds a page of the initial listing, which does not wait for new changes.
    async fn listing_page(&self, cursor: &ChangesCursor) -> Result<ChangesPage, ServiceError> {
        let mut page = ChangesPage::empty(cursor.clone());
        self.list_entries(&cursor.known, &mut page).await?;
        self.service.store.check_change_feed()?;

        // Finding the end of the feed costs a database query on PostgreSQL, so skip it if this page
        // cannot bring the client up to date.
        let is_listing_complete = page.next.known == KnownKeys::All;
        let last_record =
            if is_listing_complete { Some(self.service.last_record().await?) } else { None };

        match self.changes_after(cursor, Instant::now()).await {
            Ok(changes) => page.add_changes(changes, last_record),
            // Return the listed entries now. The next page will include the changes.
            Err(error) if error.is_retryable() => {}
            Err(error) => return Err(error),
        }
        Ok(page)
    }

    /// Builds a page for a client that knows all keys, and waits for changes until `deadline`.
    async fn following_page(
        &self,
        cursor: &ChangesCursor,
        deadline: Instant,
    ) -> Result<ChangesPage, ServiceError> {
        self.service.store.check_change_feed()?;

        // Only a client that has requested a listing is told when it is current.
        let mut last_record = None;
        if self.query.from_beginning {
            match self.service.last_record().await {
                Ok(record) => last_record = Some(record),
                // A client that waits for changes also waits for the store to recover.
                Err(error) if error.is_retryable() && Instant::now() < deadline => {}
                Err(error) => return Err(error),
            }
        }

        let changes = self.changes_after(cursor, deadline).await?;
        let mut page = ChangesPage::empty(cursor.clone());
        page.add_changes(changes, last_record);
        Ok(page)
    }

    /// Adds the entries that follow the `known` keys to `page`, and advances its cursor past them.
    async fn list_entries(
        &self,
        known: &KnownKeys,
        page: &mut ChangesPage,
    ) -> Result<(), ServiceError> {
        let ChangesQuery { limit, projection, .. } = self.query;
        let after = if let KnownKeys::UpTo(key) = known { Some(key.clone()) } else { None };
        let scan = RangeQuery { after, limit, projection, ..RangeQuery::of(self.range.clone()) };

        let consistency = Consistency::Linearizable;
        let ReservedRead { value: mut listed, reservation } =
            read_page(&*self.service.store, &scan, consistency).await?;
        // If assembling makes the page too large or too slow, the page is cut short, and
        // `shortened_after` is the last key that it still covers.
        let shortened_after =
            self.service.assemble_documents(&mut listed.entries, projection, consistency).await?;

        page.events.extend(listed.entries.into_iter().map(ChangeEvent::Put));
        page.next.known = match shortened_after.or(listed.next) {
            Some(last_listed) => KnownKeys::UpTo(last_listed),
            None => KnownKeys::All,
        };
        page.reservations.push(reservation);
        Ok(())
    }

    /// Reads the next changes that the client may see, and waits for them until `deadline`.
    ///
    /// Hidden keys, such as the parts of large collections, are removed from each page of the feed.
    /// The loop reads again if that leaves nothing, if the page cannot be assembled yet, or after a
    /// retryable error. Skipping ends at `skip_deadline`, and retrying ends at `deadline`.
    async fn changes_after(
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
                    // A hash has changed again since the last change in this page, and only its
                    // latest state can be assembled, so the page must extend to that change. A read
                    // that may wait does not necessarily reach it, but asking for the end of the
                    // feed makes the store catch up. This happens at most once, because `documents`
                    // keeps the states that it has read.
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
