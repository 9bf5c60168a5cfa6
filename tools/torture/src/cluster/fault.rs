//! Lists the faults that can be injected into a cluster and defines which of them can be combined.
//! The `inject` module implements them.

use std::fmt;

use clap::ValueEnum;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum ClusterFault {
    LeaderKilled,
    NodeKilled,
    /// Kills as many nodes as the cluster can tolerate losing. Writes must continue.
    MinorityKilled,
    MajorityKilled,
    /// Kills all nodes at once while one node's disk is slow, so that its log is behind the others.
    AllKilled,
    /// Cuts the power to a majority or to all nodes at once, which discards all unsynced data.
    PowerCut,
    /// Stops the leader with SIGTERM and restarts it.
    LeaderRestarted,
    /// Kills the leader while every sync on another node takes 0.4 s. Writes must continue.
    FailoverWithSlowDisk,
    /// Pauses the leader with SIGSTOP and resumes it with SIGCONT.
    LeaderPaused,
    NodePaused,
    /// Blocks the requests on one node's incoming peer connections.
    #[value(alias = "node-deaf")]
    PeerRequestsBlocked,
    /// Blocks the replies on one node's incoming peer connections.
    #[value(alias = "answers-lost")]
    PeerRepliesBlocked,
    /// Makes one node refuse connections from its peers.
    LinksRefused,
    /// Closes the peer connections to the leader and lets the peers reconnect immediately.
    LinksCut,
    /// Repeatedly holds the leader's replies on a single peer connection and then closes it.
    PeerResets,
    /// Partitions the leader from the other nodes. Clients can still reach all nodes.
    LeaderIsolated,
    /// Partitions the leader from one follower. The other nodes can reach both.
    PartialPartition,
    DiskSlow,
    /// Raises the round-trip time between all nodes to 150 ms.
    NetworkLatency,
    /// Makes syncs on every node take between 0.5 and 1.5 s, with delays that keep changing.
    AllDisksSlow,
    /// Shifts one node's clock by minutes or days. No lease may expire early.
    WrongClock,
    /// Writes a large value while all peer connections are slow.
    LinksSlow,
    /// Makes the leader refuse connections from its peers. Writes must continue on the other nodes.
    LeaderPortClosed,
    DiskFull,
    /// Fills the leader's disk. Leadership must move to a node with free space.
    LeaderDiskFull,
    /// Makes a log sync fail on one node. The node must exit and then restart successfully.
    LogSyncFails,
    /// Transfers leadership with `cluster lead`.
    #[value(alias = "lead-moved")]
    LeadershipTransferred,
    /// Runs `cluster add` and then `cluster remove`, possibly killing the leader during the change.
    NodeAdded,
    /// Runs `cluster remove` and then `cluster add`, possibly killing the leader during the change.
    NodeRemoved,
    /// Wipes a node's disk and runs `cluster replace`, possibly killing the leader during the
    /// change.
    NodeReplaced,
    /// Restarts a node at a new URL and runs `cluster add`.
    NewAddress,
    /// Kills the sender or the receiver of a Raft snapshot during the transfer.
    #[value(alias = "killed-during-copy")]
    KilledDuringSnapshot,
    /// Rolls a follower's data directory back to an older copy. The follower must not serve
    /// requests.
    #[value(alias = "directory-put-back")]
    DirectoryRolledBack,
    /// Flips a byte in one node's log.
    LogByteFlipped,
    /// Flips a byte in the leader's SST files and adds a node. The new node must receive intact
    /// data.
    TableByteFlipped,
    /// Loses a majority permanently and runs `cluster recover`, making the first attempt fail.
    MajorityLost,
    /// Rolls the data directories of all nodes but one back to older copies. The remaining node
    /// must report that the leader lacks acknowledged writes.
    #[value(alias = "majority-put-back")]
    MajorityRolledBack,
    /// Keeps a node down until the others have purged the log entries that it needs.
    LeftBehind,
    /// Pauses a node with an open event stream until the others have purged the log entries that it
    /// needs.
    #[value(alias = "listener-left-behind")]
    WatcherLeftBehind,
    /// Kills all nodes as soon as the leader has deleted a log file.
    KilledAfterPurge,
    /// Rolls a follower's storage engine back to a state older than the start of its log. The
    /// follower must fail to start.
    #[value(alias = "tables-put-back")]
    EngineRolledBack,
    /// Keeps a follower's disk full. The leader must keep purging the log although that follower
    /// cannot catch up.
    FollowerStaysFull,
    /// Writes more data during a Raft snapshot transfer than the log normally retains. The receiver
    /// must catch up without a second snapshot.
    #[value(alias = "slow-copy")]
    SlowSnapshot,
    /// Stalls the leader's sync while clients write more data than fits in its memory.
    LeaderSyncStalled,
}

impl ClusterFault {
    /// The faults that may overlap with another fault. They are brief and do not start any process.
    pub(super) const SECONDARY: [Self; 11] = [
        Self::LeaderPaused,
        Self::NodePaused,
        Self::PeerRequestsBlocked,
        Self::PeerRepliesBlocked,
        Self::LinksRefused,
        Self::LinksCut,
        Self::LeaderIsolated,
        Self::PartialPartition,
        Self::DiskSlow,
        Self::NetworkLatency,
        Self::WrongClock,
    ];

    /// Returns whether the fault writes at least one full log file. Such faults account for most of
    /// the running time.
    pub(super) fn is_heavy(self) -> bool {
        self >= Self::LeftBehind
    }

    /// Returns whether the fault affects only the leader, so that no other node may fail a request.
    pub(super) const fn affects_only_leader(self) -> bool {
        use ClusterFault::*;
        matches!(
            self,
            LeaderKilled
                | LeaderRestarted
                | LeaderPaused
                | LeaderIsolated
                | LinksCut
                | PeerResets
                | LeadershipTransferred
        )
    }

    /// Returns whether the fault loses acknowledged writes by design. Such a fault runs before the
    /// round's load starts, so that it loses only the writes that it makes itself.
    pub(super) const fn needs_idle_cluster(self) -> bool {
        matches!(self, Self::MajorityLost | Self::MajorityRolledBack)
    }

    /// Returns whether the fault may remove one of the original members for a while, as
    /// `cluster replace` also does.
    pub(super) const fn may_remove_member(self) -> bool {
        matches!(
            self,
            Self::NodeRemoved
                | Self::NodeReplaced
                | Self::LogByteFlipped
                | Self::TableByteFlipped
                | Self::DirectoryRolledBack
                | Self::EngineRolledBack
                | Self::MajorityRolledBack
                | Self::KilledDuringSnapshot
                | Self::SlowSnapshot
        )
    }

    /// Returns whether the fault must run without a second fault, which could undo it or mask the
    /// violation that it tests for.
    pub(super) const fn is_exclusive(self) -> bool {
        self.needs_idle_cluster()
            || matches!(
                self,
                Self::PowerCut
                    | Self::WrongClock
                    | Self::LogSyncFails
                    | Self::DirectoryRolledBack
                    | Self::LogByteFlipped
                    | Self::KilledDuringSnapshot
                    | Self::SlowSnapshot
                    // A second fault could force an election. With syncs this slow, the election
                    // would not finish within the election timeout.
                    | Self::AllDisksSlow
            )
    }
}

impl fmt::Display for ClusterFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}
