//! `ClusterFault`: the names of what can happen to a cluster, and how each may be combined with
//! others. `inject` has the steps.

use std::fmt;

use clap::ValueEnum;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum ClusterFault {
    LeaderKilled,
    NodeKilled,
    /// As many nodes as the cluster can spare; writes must go on.
    MinorityKilled,
    MajorityKilled,
    /// All at once, while the disk of one is slow: the others have what it has not.
    AllKilled,
    /// A majority, or all, lose their power at once, and all that was not synced.
    PowerCut,
    /// SIGTERM, and a start.
    LeaderRestarted,
    /// The leader is killed while each sync of another node takes 0.4 s; writes must go on.
    FailoverWithSlowDisk,
    /// SIGSTOP, then SIGCONT.
    LeaderPaused,
    NodePaused,
    /// Nothing arrives on the connections that the others open to a node.
    NodeDeaf,
    /// The answers on these connections are lost.
    AnswersLost,
    /// The others can't connect to a node.
    LinksRefused,
    /// The links to the leader are cut, and made again at once.
    LinksCut,
    /// The leader and the others lose each other; clients reach all.
    LeaderIsolated,
    /// The leader and one node lose each other; the others see both.
    PartialPartition,
    DiskSlow,
    /// The round-trip time between all nodes is 150 ms.
    NetworkLatency,
    /// Every node's syncs take 0.5 to 1.5 s, and the times keep changing.
    AllDisksSlow,
    /// One node's clock is wrong by minutes or days. No lease may expire early.
    WrongClock,
    /// A large value is written while all links are slow.
    LinksSlow,
    /// The others can't connect to the leader; writes must go on at all nodes.
    LeaderPortClosed,
    DiskFull,
    /// The lead must move to a node with room.
    LeaderDiskFull,
    /// A sync of a node's log fails; the node must end, and start again.
    LogSyncFails,
    /// `cluster lead`.
    LeadMoved,
    /// `cluster add`, then `cluster remove`; a leader may be killed meanwhile.
    NodeAdded,
    /// `cluster remove`, then `cluster add`; a leader may be killed meanwhile.
    NodeRemoved,
    /// A disk is lost, `cluster replace`; a leader may be killed meanwhile.
    NodeReplaced,
    /// A node starts at another URL, `cluster add`.
    NewAddress,
    /// The sender or the receiver of a copy is killed.
    KilledDuringCopy,
    /// A follower's whole directory is put back from an older image; it must not serve.
    DirectoryPutBack,
    /// A byte of a node's log is flipped.
    LogByteFlipped,
    /// A byte of the leader's tables is flipped, and a node added; its copy must be sound.
    TableByteFlipped,
    /// A majority is lost for good, `cluster recover`; the first attempt fails.
    MajorityLost,
    /// All nodes but one are put back from older images; that one must raise the divergence alarm.
    MajorityPutBack,
    /// A node is down until the others have deleted the log that it needs.
    LeftBehind,
    /// The same with a paused node that has an event stream open.
    ListenerLeftBehind,
    /// All nodes are killed as soon as the leader has deleted a file of its log.
    KilledAfterPurge,
    /// A follower's tables are put back from before its log begins; it must not start.
    TablesPutBack,
    /// A follower's disk stays full; the leader must not keep its log for it.
    FollowerStaysFull,
    /// More is written during a copy than the log keeps; one copy must be enough.
    SlowCopy,
    /// The leader's sync hangs while more is written than its memory holds.
    LeaderSyncStalled,
}

impl ClusterFault {
    /// The faults that may overlap another one. They last for a moment, and start no process.
    pub(super) const SECONDARY: [Self; 11] = [
        Self::LeaderPaused,
        Self::NodePaused,
        Self::NodeDeaf,
        Self::AnswersLost,
        Self::LinksRefused,
        Self::LinksCut,
        Self::LeaderIsolated,
        Self::PartialPartition,
        Self::DiskSlow,
        Self::NetworkLatency,
        Self::WrongClock,
    ];

    /// Whether it writes a file of the log or more, which takes most of the time of a run.
    pub(super) fn is_heavy(self) -> bool {
        self >= Self::LeftBehind
    }

    /// Whether it loses acknowledged writes by design. It comes before the load of its round, and loses only writes of its own.
    pub(super) const fn needs_idle_cluster(self) -> bool {
        matches!(self, Self::MajorityLost | Self::MajorityPutBack)
    }

    /// Whether a second fault would undo it, or excuse what it looks for.
    pub(super) const fn is_exclusive(self) -> bool {
        self.needs_idle_cluster()
            || matches!(
                self,
                Self::PowerCut
                    | Self::WrongClock
                    | Self::LogSyncFails
                    | Self::DirectoryPutBack
                    | Self::LogByteFlipped
                    | Self::KilledDuringCopy
                    | Self::SlowCopy
                    // A second fault can force an election, which needs a longer timeout on disks that are this slow.
                    | Self::AllDisksSlow
            )
    }
}

impl fmt::Display for ClusterFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}
