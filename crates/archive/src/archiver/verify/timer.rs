//! Decides when the archive is verified.
//!
//! A `Full` verification runs every `busy_interval` while the store receives writes, and every
//! `VERIFY_INTERVAL_IDLE` otherwise. In between, an `OtherWriters` verification runs every
//! `VERIFY_INTERVAL` if there is a reason to suspect that another server uses the archive.

use std::time::Duration;

use kvstore_storage::RecordId;
use kvstore_types::Timestamp;

use crate::{
    archiver::{context::ArchiverContext, expected::VerificationScope},
    limits::{OVERLAP_WINDOW, VERIFY_EVERY_UPLOADS, VERIFY_INTERVAL, VERIFY_INTERVAL_IDLE},
    time::has_elapsed,
};

pub(super) struct VerificationTimer {
    started: Timestamp,
    /// The time between full verifications while the store receives writes.
    pub(super) busy_interval: Duration,
    last_full_verification: Observation,
    /// The time of the last verification of any scope.
    last_verified_at: Timestamp,
}

/// The state of the archiver at one moment.
#[derive(Clone, Copy)]
pub(super) struct Observation {
    pub(super) time: Timestamp,
    last_archived: Option<RecordId>,
    /// Whether the archive has writes that this store lacks.
    has_missing_writes: bool,
}

impl Observation {
    pub(super) fn now(context: &ArchiverContext) -> Self {
        let time = context.options.clock.now();
        let status = context.status.lock();
        Self {
            time,
            last_archived: status.archived,
            has_missing_writes: status.missing_writes.is_some(),
        }
    }
}

impl VerificationTimer {
    pub(super) fn new(upload_interval: Duration, start: Observation) -> Self {
        Self {
            started: start.time,
            busy_interval: upload_interval
                .saturating_mul(VERIFY_EVERY_UPLOADS)
                .min(VERIFY_INTERVAL),
            last_full_verification: start,
            last_verified_at: start.time,
        }
    }

    /// Returns the scope of the verification that is due, if any.
    pub(super) fn due_scope(&self, now: Observation) -> Option<VerificationScope> {
        let last_full = self.last_full_verification;
        let is_idle = now.last_archived == last_full.last_archived;
        let interval = if is_idle { VERIFY_INTERVAL_IDLE } else { self.busy_interval };
        if has_elapsed(interval, last_full.time, now.time) {
            return Some(VerificationScope::Full);
        }

        // Shortly after startup, the server that this server replaced may still be running.
        let has_just_started = !has_elapsed(OVERLAP_WINDOW, self.started, now.time);
        let suspects_other_writer = now.has_missing_writes || has_just_started;
        if suspects_other_writer && has_elapsed(VERIFY_INTERVAL, self.last_verified_at, now.time) {
            return Some(VerificationScope::OtherWriters);
        }
        None
    }

    /// Records a successful verification that began at `start`.
    pub(super) fn record_success(&mut self, scope: VerificationScope, start: Observation) {
        self.last_verified_at = start.time;
        if scope == VerificationScope::Full {
            self.last_full_verification = start;
        }
    }
}
