//! Generates the random operations of a history: reads, puts, deletes, and conditional writes
//! (compare-and-swap).
//!
//! The last key is a lease, which is an entry with a TTL. One task renews the lease at about the
//! time when it expires, and reacquires it if the renewal came too late. The other tasks read the
//! lease.

use std::time::{Duration, Instant};

use rand::RngExt as _;
use rand::rngs::SmallRng;

use crate::linear::{OperationOutcome, RegisterCall, RegisterCondition};
use crate::random;

/// Generates the operations of one task.
pub(super) struct OperationGenerator {
    rng: SmallRng,
    /// The last revision of each key that this task has seen, or `None` if the key did not exist.
    known_revisions: Vec<Option<u64>>,
    /// The time of the next lease renewal. It is set only for the task that holds the lease.
    next_renewal: Option<Instant>,
}

/// The TTL of the lease, which is the shortest that the server accepts.
pub(super) const LEASE_SECONDS: u64 = 1;

/// The minimum lifetime of the lease. It is the TTL minus an allowance for clock drift between the
/// client and the store.
const LEASE_TTL_MIN: Duration = Duration::from_millis(LEASE_SECONDS * 1_000 - 50);

/// The renewal interval, chosen so that some renewals are in flight when the lease expires.
const RENEWAL_INTERVAL_MS: std::ops::Range<u64> =
    LEASE_SECONDS * 1_000 - 10..LEASE_SECONDS * 1_000 + 2;

/// The minimum backoff after a failure, so that a restarted server is not flooded.
const FAILURE_BACKOFF: Duration = Duration::from_millis(10);

impl OperationGenerator {
    /// Creates the generator for a task. Task 0 holds the lease.
    pub(super) fn new(keys: usize, task: u32) -> OperationGenerator {
        let next_renewal = (task == 0).then(Instant::now);
        OperationGenerator { rng: random::rng(), known_revisions: vec![None; keys], next_renewal }
    }

    /// Returns a key index and an operation on that key. `value` must return a new unique value.
    pub(super) fn choose(&mut self, value: impl FnOnce() -> u64) -> (usize, RegisterCall) {
        let lease = self.known_revisions.len().saturating_sub(1);
        let must_renew =
            self.next_renewal.is_some_and(|next_renewal| Instant::now() >= next_renewal);
        let key = if must_renew { lease } else { self.random_index(self.known_revisions.len()) };
        let known_revision = self.known_revisions.get(key).copied().flatten();
        let unchanged =
            known_revision.map_or(RegisterCondition::Absent, RegisterCondition::Revision);
        if must_renew {
            self.next_renewal = Some(
                Instant::now() + Duration::from_millis(self.rng.random_range(RENEWAL_INTERVAL_MS)),
            );
            let ttl = u64::try_from(LEASE_TTL_MIN.as_nanos()).ok();
            return (key, RegisterCall::Put { value: value(), condition: Some(unchanged), ttl });
        }
        if key == lease || self.next_renewal.is_some() {
            return (key, RegisterCall::Get);
        }
        let call = match self.rng.random_range(0..100) {
            0..40 => RegisterCall::Get,
            40..45 => RegisterCall::Check { condition: unchanged },
            45..60 => RegisterCall::Put { value: value(), condition: None, ttl: None },
            60..85 => RegisterCall::Put { value: value(), condition: Some(unchanged), ttl: None },
            85..88 => RegisterCall::Put {
                value: value(),
                condition: Some(RegisterCondition::Absent),
                ttl: None,
            },
            88..90 => RegisterCall::Put {
                value: value(),
                condition: Some(RegisterCondition::Present),
                ttl: None,
            },
            90..96 => RegisterCall::Delete { condition: None },
            _ => {
                RegisterCall::Delete { condition: known_revision.map(RegisterCondition::Revision) }
            }
        };
        (key, call)
    }

    /// Updates the known state of a key from a response.
    pub(super) fn observe(&mut self, key: usize, outcome: OperationOutcome) {
        let is_lease = key + 1 == self.known_revisions.len();
        let Some(known_revision) = self.known_revisions.get_mut(key) else {
            return;
        };
        match outcome {
            OperationOutcome::Found { revision, .. }
            | OperationOutcome::Stored { revision, .. } => *known_revision = Some(revision),
            OperationOutcome::PreconditionFailed { current } => *known_revision = current,
            OperationOutcome::NotFound | OperationOutcome::Deleted => *known_revision = None,
            OperationOutcome::Unknown
            | OperationOutcome::NotApplied
            | OperationOutcome::CheckPassed => {}
        }
        if is_lease && known_revision.is_none() {
            // The lease has expired, so reacquire it immediately.
            self.next_renewal = self.next_renewal.map(|_| Instant::now());
        }
    }

    pub(super) fn random_index(&mut self, count: usize) -> usize {
        self.rng.random_range(0..count.max(1))
    }

    pub(super) fn pause(&mut self, longest: Duration, outcome: OperationOutcome) -> Duration {
        let pause = longest.mul_f64(self.rng.random());
        if matches!(outcome, OperationOutcome::Unknown | OperationOutcome::NotApplied) {
            pause.max(FAILURE_BACKOFF)
        } else {
            pause
        }
    }
}
