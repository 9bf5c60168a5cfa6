//! Starts watchers of the change feed, and reports on the state of the feed.

use std::sync::Arc;

use kvstore_storage::RejectionReason;
use kvstore_structures::{Caller, Permission, ServiceError, messages};
use kvstore_types::{ChangesCursor, KeyRange, KnownKeys, Projection, Revision};
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::CancellationToken;

use super::{ChangesQuery, Watcher};
use crate::{ResourceDemand, Service, Session};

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

        // `known` says which existing keys the client already has. The watcher lists the others, so
        // `from_beginning` lists all keys, although the feed is read only from its current end.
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
    /// [`Channel::messages`](kvstore_structures::Channel::messages). It checks no permissions, so the protocol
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
        let waits_as_client = false;
        Ok(Watcher { is_internal: true, ..session.watch(query, waits_as_client).await? })
    }

    /// Returns a token that is canceled when clients must stop waiting, at shutdown.
    #[must_use]
    pub const fn stopping(&self) -> &CancellationToken {
        &self.stopping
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

    /// Like [`Self::last_record`], but includes every write that any node has acknowledged.
    ///
    /// # Errors
    /// Fails if the store has no change feed, or if this node cannot reach its leader or database.
    pub async fn last_committed_record(&self) -> Result<u64, ServiceError> {
        self.store.pass_read_barrier().await?;
        self.last_record().await
    }

    /// Returns whether this node reads its data and its change feed without a network request.
    #[must_use]
    pub fn has_local_data(&self) -> bool {
        self.store.capabilities().local_data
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
