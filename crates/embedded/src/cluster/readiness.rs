//! `Readiness`: whether linearizable reads succeed at this node. A node is ready where a client would be served, whatever the cause of a failure.

use std::time::{Duration, Instant};

use kvstore_storage::StoreError;
use parking_lot::Mutex;

/// The pause between two probes. Each passes the read barrier, as a client's read does.
pub(super) const PROBE_EVERY: Duration = Duration::from_millis(400);
/// How long reads may fail though there is a leader.
const FAILING_MAX: Duration = Duration::from_secs(2);
/// The same without a leader: an election fails no request, it only delays some.
const LEADERLESS_MAX: Duration = Duration::from_secs(5);

pub(super) struct Readiness(Mutex<ReadOutcomes>);

struct ReadOutcomes {
    /// The last success, or the start.
    last_success: Instant,
    last_error: Option<StoreError>,
    /// Set at the start and by failures, cleared by a success.
    is_out: bool,
    has_served: bool,
}

impl Default for Readiness {
    fn default() -> Self {
        Self(Mutex::new(ReadOutcomes { last_success: Instant::now(), last_error: None, is_out: true, has_served: false }))
    }
}

impl Readiness {
    pub(super) fn note(&self, outcome: &Result<(), StoreError>) {
        let mut outcomes = self.0.lock();
        match outcome {
            Ok(()) => *outcomes = ReadOutcomes { last_success: Instant::now(), last_error: None, is_out: false, has_served: true },
            Err(error) => outcomes.last_error = Some(error.clone()),
        }
    }

    /// Whether a read has succeeded since the start.
    pub(super) fn has_served(&self) -> bool {
        self.0.lock().has_served
    }

    pub(super) fn since_success(&self) -> Duration {
        self.0.lock().last_success.elapsed()
    }

    /// Why the node is not ready, if it is not.
    pub(super) fn outage(&self, has_leader: bool) -> Option<String> {
        let mut outcomes = self.0.lock();
        outcomes.is_out |= outcomes.last_success.elapsed() > if has_leader { PROBE_EVERY + FAILING_MAX } else { LEADERLESS_MAX };
        outcomes.is_out.then(|| match &outcomes.last_error {
            _ if !has_leader => "the cluster has no leader: a majority of its nodes must be there".to_owned(),
            Some(error) => format!("reads fail: {error}"),
            None => "reads wait for the leader, or for this node to catch up".to_owned(),
        })
    }
}
