//! Admission control, the front door of all protocols. Every operation is a method of `Session`, and the one way to a session checks
//! the caller's rights, sheds load, reserves memory, applies the rate limit and counts the request. It knows no protocol.

use std::{
    ops::Deref,
    sync::atomic::{AtomicIsize, Ordering},
};

use kvstore_storage::{Reason, Reservation};
use kvstore_types::{Entry, Key};

use crate::{Caller, Channel, Permission, Service, ServiceError, Upload};

/// What a request asks of the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Demand {
    /// It reads or writes entries, and is shed under overload.
    Entries {
        /// Memory that stays reserved until the session ends.
        bytes: u64,
    },
    /// It is never shed: it has a limit of its own, or must work when nothing else does.
    Control,
}

/// An admitted request, until it is dropped: the operations as its caller may use them, each in a file of its own.
///
/// ```
/// # use kvstore_service::*;
/// # use kvstore_types::{Consistency, Key, Projection};
/// async fn get(service: &Service, caller: &Caller, key: &Key) -> Result<ReadAnswer, ServiceError> {
///     let session = service.enter(caller, Demand::Entries { bytes: 0 })?;
///     session.read_value(key, Projection::Full, Consistency::Linearizable).await
/// }
/// ```
///
/// The same handler without a session does not compile:
///
/// ```compile_fail,E0599
/// # use kvstore_service::*;
/// # use kvstore_types::{Consistency, Key, Projection};
/// async fn get(service: &Service, caller: &Caller, key: &Key) -> Result<ReadAnswer, ServiceError> {
///     service.read_value(key, Projection::Full, Consistency::Linearizable).await
/// }
/// ```
pub struct Session<'a> {
    service: &'a Service,
    pub(crate) caller: &'a Caller,
    /// The counter of the service's load that this session is in.
    counter: &'a AtomicIsize,
    _memory: Option<Reservation>,
}

impl Service {
    /// Admits a request.
    ///
    /// # Errors
    /// The caller's rights have ended, too many requests are under way, or the memory or the token's rate is used up. A refused
    /// request takes nothing, not even from the rate.
    pub fn enter<'a>(
        &'a self,
        caller: &'a Caller,
        demand: Demand,
    ) -> Result<Session<'a>, ServiceError> {
        self.enter_group(caller, 1, demand).map(|(session, _)| session)
    }

    /// Admits a run of pipelined commands as one request; each command counts for the token's rate. Returns how many were admitted:
    /// fewer than all where the rate ends within the run, so that the rest has to enter again.
    ///
    /// # Errors
    /// As for [`Self::enter`].
    pub fn enter_group<'a>(
        &'a self,
        caller: &'a Caller,
        commands: usize,
        demand: Demand,
    ) -> Result<(Session<'a>, usize), ServiceError> {
        if caller.is_revoked() {
            return Err(ServiceError::TokenRevoked);
        }
        let (counter, requests_max, bytes) = match demand {
            Demand::Entries { bytes } => (&self.load.working, self.limits().requests_max, bytes),
            Demand::Control => (&self.load.exempt, usize::MAX, 0),
        };
        let before = counter.fetch_add(1, Ordering::Relaxed);
        let mut session = Session { service: self, caller, counter, _memory: None };
        if usize::try_from(before).unwrap_or(0) >= requests_max {
            return Err(Reason::TooManyRequests.into());
        }
        if bytes > 0 {
            session._memory = Some(self.reserve(bytes)?);
        }
        // Last, since turns can't be given back.
        Ok((session, caller.acquire_rate_limit(commands)?))
    }
}

impl Session<'_> {
    /// Reserves more memory, for as long as the reservation lives.
    ///
    /// # Errors
    /// The budget is used up.
    pub fn reserve(&self, bytes: u64) -> Result<Reservation, ServiceError> {
        self.service.reserve(bytes)
    }

    /// Reserves memory for a body or a large value while it arrives.
    #[must_use]
    pub fn upload(&self) -> Upload<'_> {
        Upload::new(self.budget().empty_reservation(), &self.uploads)
    }

    /// Stops counting the request against the limit while it waits for its client, or a few bytes on each connection would shut out
    /// all other requests.
    #[must_use]
    pub fn pause(&self) -> Pause<'_> {
        self.load.exempt.fetch_add(1, Ordering::Relaxed);
        self.counter.fetch_sub(1, Ordering::Relaxed);
        Pause(self)
    }

    /// Checks a right that has nothing to do with keys.
    ///
    /// # Errors
    /// The caller does not have it.
    pub fn check(&self, permission: Permission) -> Result<(), ServiceError> {
        self.caller.check(permission)
    }

    /// Checks that the caller may publish, if a write to this key would publish a message.
    pub(crate) fn check_channel(&self, key: &Key) -> Result<(), ServiceError> {
        let channel = Channel::from_key(key).filter(|_| self.has_change_feed());
        channel.map_or(Ok(()), |channel| {
            self.caller.check_key(Permission::Write, channel.permission_key())
        })
    }

    /// An entry as the answer to a write shows it: without the value, where the caller may not read.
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

/// What needs no right: limits and health.
impl Deref for Session<'_> {
    type Target = Service;

    fn deref(&self) -> &Service {
        self.service
    }
}

/// A session's wait for its client, until it is dropped.
pub struct Pause<'a>(&'a Session<'a>);

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.0.counter.fetch_add(1, Ordering::Relaxed);
        self.0.load.exempt.fetch_sub(1, Ordering::Relaxed);
    }
}
