//! Generates a task's random requests: puts, deletes, batches, conditional writes and idempotent
//! writes. All tasks share a small set of keys so that their requests conflict.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::SmallRng;

use super::counts::WorkloadRequestKind;
use super::request::Ack;
use crate::journal::{JournalKeyChange, JournalOperation, KeyWrite};
use crate::random;

/// A request that has not been recorded in the journal yet.
pub(crate) struct PlannedRequest {
    pub(crate) kind: WorkloadRequestKind,
    pub(crate) writes: Vec<KeyWrite>,
    pub(crate) if_match: Option<u64>,
    pub(crate) idempotency_key: Option<String>,
}

/// Generates the requests of one task.
pub(crate) struct RequestGenerator {
    rng: SmallRng,
    keys: u32,
    value_bytes_max: usize,
    /// The latest revision of each key that this task has seen in a response.
    revisions: HashMap<String, u64>,
}

/// The prefix of all keys in the workload. Other keys are never read or changed.
pub(crate) const PREFIX: &str = "torture/";

/// The maximum number of keys in a batch.
const BATCH_MAX: u32 = 24;

/// A TTL that expires during a cycle.
pub(crate) const SHORT_TTL: Duration = Duration::from_secs(1);

/// A TTL that outlasts a cycle.
const LONG_TTL: Duration = Duration::from_secs(3_600);

impl RequestGenerator {
    pub(crate) fn new(keys: u32, value_bytes_max: usize) -> RequestGenerator {
        RequestGenerator { rng: random::rng(), keys, value_bytes_max, revisions: HashMap::new() }
    }

    pub(crate) fn choose(&mut self) -> PlannedRequest {
        match self.rng.random_range(0..100) {
            0..25 => self.single_put(WorkloadRequestKind::Put, 20..2_000, None),
            25..40 => self.conditional(),
            40..52 => PlannedRequest {
                kind: WorkloadRequestKind::Delete,
                writes: vec![KeyWrite { key: self.key(), change: JournalKeyChange::Delete }],
                if_match: None,
                idempotency_key: None,
            },
            52..66 => self.batch(None),
            66..76 => self.idempotent(),
            // Values larger than 4 KiB are stored separately from their keys.
            76..88 => self.single_put(WorkloadRequestKind::Large, 4_097..100_000, None),
            _ => {
                let ttl = if self.rng.random_bool(0.5) { SHORT_TTL } else { LONG_TTL };
                self.single_put(WorkloadRequestKind::Expiring, 20..6_000, Some(ttl))
            }
        }
    }

    /// Remembers the revisions in a response for later conditional writes.
    pub(crate) fn observe(&mut self, op: &JournalOperation, ack: &Ack) {
        for write in &op.writes {
            match write.change {
                JournalKeyChange::Put { .. } => {
                    self.revisions.insert(write.key.clone(), ack.revision)
                }
                JournalKeyChange::Delete => self.revisions.remove(&write.key),
            };
        }
    }

    fn single_put(
        &mut self,
        kind: WorkloadRequestKind,
        lengths: std::ops::Range<usize>,
        ttl: Option<Duration>,
    ) -> PlannedRequest {
        let length = self.length(lengths);
        let writes =
            vec![KeyWrite { key: self.key(), change: JournalKeyChange::Put { length, ttl } }];
        PlannedRequest { kind, writes, if_match: None, idempotency_key: None }
    }

    /// Returns a conditional put (compare-and-swap) for a key that this task has written.
    fn conditional(&mut self) -> PlannedRequest {
        let newest = self.revisions.iter().max_by_key(|(_, revision)| **revision);
        let Some((key, revision)) = newest.map(|(key, revision)| (key.clone(), *revision)) else {
            return self.single_put(WorkloadRequestKind::Put, 20..2_000, None);
        };
        // Forget the revision so that the next conditional put uses another key if this one fails.
        self.revisions.remove(&key);
        let mut planned = self.single_put(WorkloadRequestKind::Conditional, 20..6_000, None);
        if let Some(write) = planned.writes.first_mut() {
            write.key = key;
        }
        planned.if_match = Some(revision);
        planned
    }

    fn batch(&mut self, idempotency_key: Option<String>) -> PlannedRequest {
        let count = self.rng.random_range(2..=BATCH_MAX);
        let keys: BTreeSet<String> = (0..count).map(|_| self.key()).collect();
        let mut put = |key| KeyWrite {
            key,
            change: JournalKeyChange::Put { length: self.length(20..6_000), ttl: None },
        };
        let writes = keys.into_iter().map(&mut put).collect();
        PlannedRequest { kind: WorkloadRequestKind::Batch, writes, if_match: None, idempotency_key }
    }

    fn idempotent(&mut self) -> PlannedRequest {
        let name = Some(format!("torture-{:032x}", self.rng.random::<u128>()));
        let mut planned = if self.rng.random_bool(0.5) {
            self.batch(name.clone())
        } else {
            self.single_put(WorkloadRequestKind::Idempotent, 20..6_000, None)
        };
        planned.kind = WorkloadRequestKind::Idempotent;
        planned.idempotency_key = name;
        planned
    }

    fn length(&mut self, lengths: std::ops::Range<usize>) -> usize {
        self.rng.random_range(lengths).min(self.value_bytes_max)
    }

    fn key(&mut self) -> String {
        format!("{PREFIX}{:04}", self.rng.random_range(0..self.keys))
    }
}
