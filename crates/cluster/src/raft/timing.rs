//! Timeouts that depend on network and disk latency. `RaftTiming` derives them from the election
//! timeout.

use std::{sync::Arc, time::Duration};

use openraft::{Config, ConfigError};

/// The pause between two polls of the other members.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// How long a poll waits for a reply. This is fixed, because an unresponsive member delays the next
/// poll of all members by this much.
pub(crate) const POLL_TIMEOUT: Duration = Duration::from_millis(900);
/// The pause before a request looks for a leader again.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(20);

#[derive(Clone, Copy)]
pub(crate) struct RaftTiming {
    pub(crate) election: Duration,
}

impl RaftTiming {
    /// The interval between heartbeats.
    pub(crate) fn heartbeat(self) -> Duration {
        self.election / 4
    }

    /// The connection timeout. Opening a connection takes four round trips with TLS.
    pub(crate) fn connect(self) -> Duration {
        self.election.max(Duration::from_secs(1))
    }

    /// How long a request waits for a leader. See `health/availability.rs` for the exceptions.
    pub(crate) fn request(self) -> Duration {
        (self.election * 4).max(Duration::from_secs(3))
    }

    /// A disk whose sync takes this long counts as stalled.
    pub(crate) fn stall(self) -> Duration {
        (self.election * 2).max(Duration::from_secs(5))
    }

    /// Returns whether elections succeed reliably on a disk with this sync time. An election needs
    /// three consecutive syncs.
    pub(crate) fn tolerates_sync_delay(self, sync: Duration) -> bool {
        sync <= self.election / 2
    }

    /// Returns an explanation for failing elections if a measured latency is too high for the
    /// election timeout.
    pub(crate) fn problem(self, round_trip: Duration, sync: Duration) -> Option<String> {
        if !self.tolerates_sync_delay(sync) {
            Some(self.describe_latency("the sync time of the log", sync, "twice"))
        } else if round_trip > self.election / 5 {
            Some(self.describe_latency(
                "the round-trip time to another node",
                round_trip,
                "five times",
            ))
        } else {
            None
        }
    }

    fn describe_latency(self, name: &str, measured: Duration, factor: &str) -> String {
        let measured = measured.as_millis();
        let election = self.election.as_millis();
        format!(
            "{name} is {measured} ms, so --election-timeout-ms (currently {election}) must be at \
             least {factor} that on all nodes"
        )
    }

    pub(crate) fn raft_config(self) -> Result<Arc<Config>, ConfigError> {
        let config = Config {
            cluster_name: "kvstore".into(),
            heartbeat_interval: millis(self.heartbeat()),
            // `elections/timer.rs` starts the elections, so the two election timeouts below only
            // set the leader's lease and the deadlines of a leadership transfer.
            enable_elect: false,
            // openraft requires the minimum to be less than the maximum.
            election_timeout_min: millis(self.election).saturating_sub(1),
            election_timeout_max: millis(self.election),
            quorum_loss_probe_interval: Some(millis(self.election * 2)),
            // `log_retention/mod.rs` decides when to build a snapshot and purge the log.
            snapshot_policy: openraft::SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            // A follower whose log was rolled back must not crash the leader. Instead, the follower
            // detects the rollback and excludes itself from the cluster (see `divergence/mod.rs`).
            allow_log_reversion: Some(true),
            // A restarted leader must not campaign on its own, because it may have been excluded.
            enable_leader_restore: Some(false),
            // Raft must keep voting while the state machine is blocked. The queue is still bounded,
            // because `backlog.rs` limits the entries that wait to be applied.
            enable_unbounded_state_machine_buffer: Some(true),
            ..Config::default()
        };
        config.validate().map(Arc::new)
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
