//! The request for changes from the change feed, and the page that a client receives.

use kvstore_storage::{Reservation, ReservedRead};
use kvstore_types::{ChangeEvent, ChangesCursor, FeedPage, Projection};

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
    pub(super) fn add_changes(
        &mut self,
        changes: ReservedRead<FeedPage>,
        last_record: Option<u64>,
    ) {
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
