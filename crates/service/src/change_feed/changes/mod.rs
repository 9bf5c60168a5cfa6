//! The change feed for clients. Each call returns the changes that follow those of the previous
//! call. A client can also request an initial listing of the existing entries.
//!
//! The cursor consists of a position in the log (`feed`) and the last key that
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

mod page;
mod visible_changes;
mod watch;

use std::time::Duration;

use kvstore_storage::{ReservedRead, StoreError};
use kvstore_structures::{ServiceError, read_page};
use kvstore_types::{ChangeEvent, ChangesCursor, Consistency, KeyRange, KnownKeys, RangeQuery};
use tokio::{sync::OwnedSemaphorePermit, time::Instant};
use tokio_util::sync::CancellationToken;

pub use self::page::{ChangesPage, ChangesQuery};
use crate::Service;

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
            match self.last_record_for(deadline).await {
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

    /// Returns the record at which the client is current. A client that does not wait asks about the
    /// present, and may have read from a node that is ahead of this one.
    async fn last_record_for(&self, deadline: Instant) -> Result<u64, ServiceError> {
        if Instant::now() < deadline {
            self.service.last_record().await
        } else {
            self.service.last_committed_record().await
        }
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
        // Converting large hashes to JSON objects can cut the page short. `shortened_after` is then
        // the last key that it still covers.
        let assembled =
            self.service.assemble_documents(&mut listed.entries, projection, consistency).await?;

        page.events.extend(listed.entries.into_iter().map(ChangeEvent::Put));
        page.next.known = match assembled.shortened_after.or(listed.next) {
            Some(last_listed) => KnownKeys::UpTo(last_listed),
            None => KnownKeys::All,
        };
        page.reservations.push(reservation);
        Ok(())
    }
}
