//! `Status`: how far a session has come, and what health and metrics make of that.

use std::time::{Duration, Instant};

use kvstore_storage::{ArchiveHealth, RecordId};
use kvstore_types::Timestamp;
use metrics::{describe_counter, describe_gauge, gauge};

use crate::{archive::REQUESTS_METRIC, limits::LAG_MAX, object::Object};

const BEHIND_SECONDS: &str = "kvstore_archive_behind_seconds";
const BEHIND_BYTES: &str = "kvstore_archive_behind_bytes";
const LAST_SNAPSHOT: &str = "kvstore_archive_last_snapshot_timestamp_seconds";

#[derive(Default)]
pub(super) struct Status {
    /// `None` between sessions.
    began: Option<Instant>,
    /// The archive has all log that was written before this.
    pub(super) caught_up: Option<Instant>,
    /// The last archived record; `None` until the archive was listed.
    pub(super) archived: Option<RecordId>,
    /// How much of what was appended to the log since its opening is archived.
    pub(super) archived_bytes: u64,
    /// What the log goes on from.
    pub(super) base: Option<Base>,
    /// Since when writes can't be restored for want of that.
    pub(super) baseless_since: Option<Instant>,
    /// Log since the last snapshot.
    pub(super) log_bytes: u64,
    /// Gaps that were marked in this session.
    pub(super) gaps: u64,
    /// A gap is found, and not marked yet.
    pub(super) has_open_gap: bool,
    /// A snapshot waits until the log is archived up to this record.
    pub(super) awaited: u64,
    pub(super) log_problem: Option<String>,
    pub(super) snapshot_problem: Option<String>,
    /// What the last survey found missing.
    pub(super) loss: Option<String>,
    /// Another writer that it found, and until when that counts.
    pub(super) rival: Option<(String, Instant)>,
}

/// The snapshots that the log goes on from without a gap.
#[derive(Clone)]
pub(super) struct Base {
    pub(super) newest: Object,
    /// The time of the oldest.
    pub(super) since: Timestamp,
}

impl Status {
    pub(super) fn of_session() -> Self {
        Self { began: Some(Instant::now()), caught_up: Some(Instant::now()), ..Self::default() }
    }

    pub(super) fn set_base(&mut self, base: Option<Base>) {
        self.baseless_since = if base.is_some() { None } else { self.baseless_since.or(self.caught_up) };
        self.base = base;
    }

    /// `end`: the last record of the store.
    pub(super) fn health(&self, end: u64, every: Duration) -> Option<ArchiveHealth> {
        let (began, caught_up) = self.began.zip(self.caught_up)?;
        let lag = self.archived.is_none_or(|archived| archived.number < end).then(|| caught_up.elapsed());
        let behind = self.baseless_since.map(|since| since.elapsed()).max(lag).map(|behind| behind.max(Duration::from_nanos(1)));
        let base = match (&self.base, self.archived) {
            (Some(_), _) => None,
            (None, None) => Some("the archive has not been listed yet"),
            (None, _) if self.has_open_gap || self.gaps > 0 => {
                Some("the archive has a gap: later writes can't be restored until a snapshot is whole")
            }
            (None, _) => Some("nothing can be restored until the first snapshot is whole"),
        };
        let is_slow = self.log_problem.is_none() && lag.is_some_and(|lag| lag.min(began.elapsed()) > every + LAG_MAX);
        let slow = is_slow.then_some("uploads do not keep up: the storage is slow, or does not answer");
        let rival = self.rival.as_ref().filter(|(_, until)| Instant::now() < *until).map(|(text, _)| text.as_str());
        let snapshot_problem = self.snapshot_problem.as_deref().filter(|_| self.snapshot_problem != self.log_problem);
        let problems = [self.log_problem.as_deref(), snapshot_problem, slow, base, self.loss.as_deref(), rival];
        let problem = problems.into_iter().flatten().collect::<Vec<_>>().join("; ");
        Some(ArchiveHealth {
            behind: behind.unwrap_or_default(),
            restorable_since: self.base.as_ref().map(|base| base.since),
            problem: Some(problem).filter(|problem| !problem.is_empty()),
        })
    }

    #[expect(clippy::cast_precision_loss, reason = "gauges are floating point; bytes and seconds below 2^53 are exact")]
    pub(super) fn publish_metrics(&self, behind: Duration, written_bytes: u64) {
        gauge!(BEHIND_SECONDS).set(behind.as_secs_f64());
        gauge!(BEHIND_BYTES).set(if behind.is_zero() { 0.0 } else { written_bytes.saturating_sub(self.archived_bytes) as f64 });
        if let Some(taken) = self.base.as_ref().and_then(|base| base.newest.taken()) {
            gauge!(LAST_SNAPSHOT).set(taken.whole_seconds() as f64);
        }
    }
}

pub(super) fn describe_metrics() {
    describe_gauge!(BEHIND_SECONDS, "For how long a restore from the archive has lacked writes.");
    describe_gauge!(BEHIND_BYTES, "Log that was written since the start, and is not archived.");
    describe_gauge!(LAST_SNAPSHOT, "When the newest snapshot in the archive was taken; 0 without one.");
    describe_counter!(REQUESTS_METRIC, "Requests to the archive's storage. A listing or a deletion counts once, whatever its pages.");
    [BEHIND_SECONDS, BEHIND_BYTES, LAST_SNAPSHOT].into_iter().for_each(|name| gauge!(name).set(0));
}
