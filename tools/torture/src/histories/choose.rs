//! Chooses the operations of a history at random: reads, puts, deletes, and compare-and-swap (conditional writes).
//!
//! The last key is a lease, an entry with a time to live (TTL). One task renews it just as it expires, or acquires it again; the others
//! read it.

use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};

use crate::linear::{Answer, Call, Condition};

/// Chooses the operations of one task.
pub(super) struct Chooser {
    random: SmallRng,
    /// The last revision of each key that this task has seen, or `None` if the key was absent.
    known: Vec<Option<u64>>,
    /// The next renewal of the lease, for the task that holds it.
    renewal: Option<Instant>,
}

/// The TTL of the lease, which is the shortest that the server accepts.
pub(super) const LEASE_SECONDS: u64 = 1;

/// The shortest time that the lease may live: the TTL minus the clock drift between client and store within that time.
const LEASE_TTL_MIN: Duration = Duration::from_millis(LEASE_SECONDS * 1_000 - 50);

/// The renewal interval, chosen so that some renewals are in flight when the lease expires.
const RENEWED_AFTER_MS: std::ops::Range<u64> =
    LEASE_SECONDS * 1_000 - 10..LEASE_SECONDS * 1_000 + 2;

/// The minimum back-off after a failure, so that a restarted server is not flooded.
const AFTER_FAILURE: Duration = Duration::from_millis(10);

impl Chooser {
    /// Task 0 holds the lease.
    pub(super) fn new(keys: usize, task: u32) -> Chooser {
        let renewal = (task == 0).then(Instant::now);
        Chooser { random: SmallRng::from_os_rng(), known: vec![None; keys], renewal }
    }

    /// Returns the index of a key, and an operation on it. `value` returns a new unique value.
    pub(super) fn choose(&mut self, value: impl FnOnce() -> u64) -> (usize, Call) {
        let lease = self.known.len().saturating_sub(1);
        let must_renew = self.renewal.is_some_and(|renewal| Instant::now() >= renewal);
        let key = if must_renew { lease } else { self.below(self.known.len()) };
        let known = self.known.get(key).copied().flatten();
        let holds = known.map_or(Condition::Absent, Condition::Revision);
        if must_renew {
            self.renewal = Some(
                Instant::now() + Duration::from_millis(self.random.random_range(RENEWED_AFTER_MS)),
            );
            let ttl = u64::try_from(LEASE_TTL_MIN.as_nanos()).ok();
            return (key, Call::Put { value: value(), condition: Some(holds), ttl });
        }
        if key == lease || self.renewal.is_some() {
            return (key, Call::Get);
        }
        let call = match self.random.random_range(0..100) {
            0..40 => Call::Get,
            40..45 => Call::Check { condition: holds },
            45..60 => Call::Put { value: value(), condition: None, ttl: None },
            60..85 => Call::Put { value: value(), condition: Some(holds), ttl: None },
            85..88 => Call::Put { value: value(), condition: Some(Condition::Absent), ttl: None },
            88..90 => Call::Put { value: value(), condition: Some(Condition::Present), ttl: None },
            90..96 => Call::Delete { condition: None },
            _ => Call::Delete { condition: known.map(Condition::Revision) },
        };
        (key, call)
    }

    /// Updates the known state of a key from a response.
    pub(super) fn learn(&mut self, key: usize, answer: Answer) {
        let is_lease = key + 1 == self.known.len();
        let Some(known) = self.known.get_mut(key) else {
            return;
        };
        match answer {
            Answer::Found { revision, .. } | Answer::Stored { revision, .. } => {
                *known = Some(revision)
            }
            Answer::Refused { current } => *known = current,
            Answer::Absent | Answer::Deleted => *known = None,
            Answer::Unknown | Answer::NotApplied | Answer::Held => {}
        }
        if is_lease && known.is_none() {
            // The lease has expired: acquire it again at once.
            self.renewal = self.renewal.map(|_| Instant::now());
        }
    }

    pub(super) fn below(&mut self, count: usize) -> usize {
        self.random.random_range(0..count.max(1))
    }

    pub(super) fn pause(&mut self, longest: Duration, answer: Answer) -> Duration {
        let pause = longest.mul_f64(self.random.random());
        if matches!(answer, Answer::Unknown | Answer::NotApplied) {
            pause.max(AFTER_FAILURE)
        } else {
            pause
        }
    }
}
