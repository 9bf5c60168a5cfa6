//! Admission control for all protocols.
//!
//! Every operation is a method of `Session`. A session can be obtained only from `Service::enter`
//! or `Service::enter_run`, which check that the caller's token is still valid, shed load,
//! reserve memory, apply the rate limit, and count the request.

use std::{
    net::SocketAddr,
    ops::Deref,
    sync::atomic::{AtomicIsize, Ordering},
};

use kvstore_storage::{RejectionReason, Reservation};
use kvstore_structures::{Caller, Channel, Permission, ServiceError};
use kvstore_types::{Entry, Key};

use crate::{Service, Upload};

/// The resources that a request needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResourceDemand {
    /// The request reads or writes entries and is shed during an overload.
    Entries {
        /// The memory to reserve until the session ends.
        bytes: u64,
    },
    /// The request is never shed, because it has a separate limit or must work during an overload.
    Control,
}

/// An admitted request. It provides the operations with the caller's permissions, and it counts
/// toward the load until it is dropped. Each operation is implemented in a separate module.
///
/// ```
/// # use kvstore_service::*;
/// # use kvstore_types::{Consistency, Key, Projection};
/// async fn get(
///     service: &Service,
///     caller: &Caller,
///     key: &Key,
/// ) -> Result<ReadValueResult, ServiceError> {
///     let session = service.enter(caller, ResourceDemand::Entries { bytes: 0 })?;
///     session.read_value(key, Projection::Full, Consistency::Linearizable).await
/// }
/// ```
///
/// The same handler without a session does not compile:
///
/// ```compile_fail,E0599
/// # use kvstore_service::*;
/// # use kvstore_types::{Consistency, Key, Projection};
/// async fn get(
///     service: &Service,
///     caller: &Caller,
///     key: &Key,
/// ) -> Result<ReadValueResult, ServiceError> {
///     service.read_value(key, Projection::Full, Consistency::Linearizable).await
/// }
/// ```
pub struct Session<'a> {
    service: &'a Service,
    pub(crate) caller: &'a Caller,
    /// The client's address, for audit lines.
    pub(crate) client: Option<SocketAddr>,
    /// The load counter that includes this session.
    counter: &'a AtomicIsize,
    _memory: Option<Reservation>,
}

impl Service {
    /// Admits a request.
    ///
    /// # Errors
    /// Fails if the caller's token is no longer valid, too many requests are in flight, the memory
    /// budget is exhausted, or the rate limit is exceeded. A rejected request consumes nothing, not
    /// even rate limit capacity.
    pub fn enter<'a>(
        &'a self,
        caller: &'a Caller,
        demand: ResourceDemand,
    ) -> Result<Session<'a>, ServiceError> {
        self.enter_run(caller, 1, demand).map(|(session, _)| session)
    }

    /// Admits a run of pipelined commands as one request. Each command counts toward the token's
    /// rate limit.
    ///
    /// Returns the session and the number of admitted commands. If the rate limit allows only part
    /// of the run, the remaining commands must be admitted separately.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Self::enter`].
    pub fn enter_run<'a>(
        &'a self,
        caller: &'a Caller,
        commands: usize,
        demand: ResourceDemand,
    ) -> Result<(Session<'a>, usize), ServiceError> {
        if caller.is_revoked() {
            return Err(ServiceError::TokenRevoked);
        }

        let (counter, requests_max, bytes) = match demand {
            ResourceDemand::Entries { bytes } => {
                (&self.load.working, self.limits().requests_max, bytes)
            }
            ResourceDemand::Control => (&self.load.exempt, usize::MAX, 0),
        };

        // Create the session before the checks, so that a rejection drops it and undoes the count.
        let in_flight = counter.fetch_add(1, Ordering::Relaxed);
        let mut session = Session { service: self, caller, client: None, counter, _memory: None };
        // Each `pause` subtracts one, so overlapping pauses of a session can make the counter
        // negative.
        if usize::try_from(in_flight).unwrap_or(0) >= requests_max {
            return Err(RejectionReason::TooManyRequests.into());
        }

        if bytes > 0 {
            session._memory = Some(self.reserve(bytes)?);
        }

        // Apply the rate limit last, because its capacity cannot be returned.
        let admitted = caller.acquire_rate_limit(commands)?;
        Ok((session, admitted))
    }
}

impl Session<'_> {
    /// Sets the address that audit lines name.
    #[must_use]
    pub const fn with_client(mut self, client: Option<SocketAddr>) -> Self {
        self.client = client;
        self
    }

    /// Reserves additional memory until the returned reservation is dropped.
    ///
    /// # Errors
    /// Fails if the memory budget is exhausted.
    pub fn reserve(&self, bytes: u64) -> Result<Reservation, ServiceError> {
        self.service.reserve(bytes)
    }

    /// Starts an upload, which reserves memory for a body or a large value as it arrives.
    #[must_use]
    pub fn upload(&self) -> Upload<'_> {
        Upload::new(self.budget().empty_reservation(), &self.uploads)
    }

    /// Stops counting the request against the limit while it waits for its client. Otherwise,
    /// clients could block all other requests by sending a few bytes on each connection.
    #[must_use]
    pub fn pause(&self) -> SessionPauseGuard<'_> {
        self.load.exempt.fetch_add(1, Ordering::Relaxed);
        self.counter.fetch_sub(1, Ordering::Relaxed);
        SessionPauseGuard(self)
    }

    /// Checks that the caller has a permission, regardless of key prefixes.
    ///
    /// # Errors
    /// Fails if the caller lacks the permission.
    pub fn check(&self, permission: Permission) -> Result<(), ServiceError> {
        self.caller.check(permission)
    }

    /// If a write to `key` would publish a message, checks that the caller may publish to that
    /// channel.
    pub(crate) fn check_channel(&self, key: &Key) -> Result<(), ServiceError> {
        if let Some(channel) = Channel::from_key(key)
            && self.has_change_feed()
        {
            return self.caller.check_key(Permission::Write, channel.permission_key());
        }
        Ok(())
    }

    /// Must precede a REST request that stores values under these keys.
    #[inline]
    pub(crate) async fn record_rest_write(
        &self,
        keys: impl Iterator<Item = &Key>,
    ) -> Result<(), ServiceError> {
        let markers = &self.scheduler.state.writers;
        if markers.needs_rest_marker(keys) {
            Box::pin(markers.mark_rest(&*self.store)).await?;
        }
        Ok(())
    }

    /// Removes the value from a write's resulting entry if the caller may not read the key.
    pub(crate) fn redact(&self, entry: Entry) -> Entry {
        if self.caller.may_read(&entry.key) {
            entry
        } else {
            Entry { value: None, media_type: None, ..entry }
        }
    }
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        self.counter.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Provides the methods that need no permission, such as limits and health.
impl Deref for Session<'_> {
    type Target = Service;

    fn deref(&self) -> &Service {
        self.service
    }
}

/// A guard that exempts a session from the request limit while it waits for its client.
pub struct SessionPauseGuard<'a>(&'a Session<'a>);

impl Drop for SessionPauseGuard<'_> {
    fn drop(&mut self) {
        self.0.counter.fetch_add(1, Ordering::Relaxed);
        self.0.load.exempt.fetch_sub(1, Ordering::Relaxed);
    }
}
