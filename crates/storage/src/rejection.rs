//! Reasons for rejecting a valid request, shared by all layers. Each reason code appears in the `reason` field of responses and log
//! lines, as the label of `kvstore_refusals_total`, and in `docs/reference/errors.md`, so its meaning must never change.

use std::fmt;

/// What a client should do about a refusal. A protocol maps each class to one of its errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RejectionClass {
    /// Not applied: slow down.
    RateLimited,
    /// Not applied: retry with backoff.
    Overloaded,
    /// Not applied: retry later, or at another node.
    Unavailable,
    /// Not applied: a retry fails until an operator makes room.
    NoSpace,
    /// Applied or not: read first, or retry under the idempotency key.
    OutcomeUnknown,
}

macro_rules! reasons {
    ($($(#[doc = $doc:literal])+ $name:ident $word:literal $class:ident $text:literal)*) => {
        /// Why a request was refused.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Reason { $($(#[doc = $doc])+ $name,)* }

        impl Reason {
            /// All reasons, in the order of their declaration.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// Returns the variant's doc comment, from which `docs/reference/errors.md` is generated. Its first paragraph explains the
            /// cause, and its second paragraph advises the operator.
            #[must_use]
            pub const fn documentation(self) -> &'static str {
                match self { $(Self::$name => concat!($($doc, "\n"),+),)* }
            }

            const fn row(self) -> (&'static str, RejectionClass, &'static str) {
                match self { $(Self::$name => ($word, RejectionClass::$class, $text),)* }
            }
        }
    };
}

reasons! {
    /// The token exceeded its request rate.
    ///
    /// Slow the client down, or use a token with a higher rate.
    RateLimited         "rate_limited"         RateLimited "the token allows fewer requests a second"
    /// The limit of 4,096 requests in flight was reached.
    ///
    /// If request latency has risen, check the disk or database. Otherwise, reduce client concurrency or use batches.
    TooManyRequests     "too_many_requests"    Overloaded  "too many requests are under way"
    /// Every connection is busy, or this one was evicted because its request body stalled.
    ///
    /// Shrink client connection pools, or raise `--max-connections` and `--memory-mb`.
    TooManyConnections  "too_many_connections" Overloaded  "too many connections are open"
    /// Watchers occupy half of the allowed connections.
    ///
    /// Share one watcher per process, or raise `--max-connections`.
    TooManyListeners    "too_many_listeners"   Overloaded  "too many clients wait for changes"
    /// Request bodies and unread responses have exhausted their memory budget.
    ///
    /// Raise `--memory-mb`, use smaller batches and pages, or find the clients that read slowly.
    MemoryFull          "memory_full"          Overloaded  "the memory for requests in flight is used up"
    /// The read buffers are exhausted, and this request's headers exceed 8 KiB.
    ///
    /// Send fewer or shorter headers, such as cookies, or raise `--memory-mb`.
    BuffersFull         "buffers_full"         Overloaded  "the memory for long heads of requests is used up"
    /// Reads arrive faster than the disk, database or leader can serve them, or a Redis listing or large hash read waited 10 seconds for a
    /// thread.
    ///
    /// Reduce the load, raise `--memory-mb` for a larger cache, or use a faster disk.
    ReadQueueFull       "read_queue_full"      Overloaded  "too many reads are waiting"
    /// A read waited 30 seconds for the disk.
    ///
    /// Check the disk with `iostat -x` and `dmesg`.
    ReadTimeout         "read_timeout"         Unavailable "the disk did not answer a read in time"
    /// Writes arrive faster than they can be committed.
    ///
    /// Reduce write concurrency or use batches.
    WriteQueueFull      "write_queue_full"     Overloaded  "too many writes are waiting"
    /// A write waited 5 seconds for earlier commits, or a Redis transaction or script waited 10 seconds for its keys or a thread.
    ///
    /// Check the disk or database. `kvstore doctor` measures sync latency.
    WriteQueueTimeout   "write_queue_timeout"  Overloaded  "the write waited too long for its turn"
    /// A commit has been running for 30 seconds. Writes that may be part of it fail with 504.
    ///
    /// Check the disk with `iostat -x` and `dmesg`. Writes resume when it responds.
    WriteStalled        "write_stalled"        Overloaded  "a write to the disk has stalled"
    /// Other nodes keep changing the same keys or tokens, or a database transaction has locked their rows.
    ///
    /// Retry. Split frequently written keys, and look for long transactions in `pg_stat_activity`.
    Contention          "contention"           Overloaded  "other writes change the same keys all the time"
    /// Disk space, inodes or a quota are exhausted. `detail` names the resource and the node.
    ///
    /// Free disk space. Writes resume automatically.
    DiskFull            "disk_full"            NoSpace     "there is no room for the write"
    /// The store detected corruption and rejects writes.
    ///
    /// Read the details in the health response. Stop the server, run `kvstore check`, and restore a backup.
    DataDamaged         "data_damaged"         Unavailable "stored data is damaged, so the server only reads what is sound; see its health"
    /// A write, a sync or an internal task failed. Writes in progress fail with 504.
    ///
    /// Find the cause in the log. After exit code 5, check the disk and restart the server.
    StoreFailed         "store_failed"         Unavailable "the store has failed; see the server's log"
    /// The server is shutting down.
    ///
    /// Retry, on another node if possible.
    ShuttingDown        "shutting_down"        Unavailable "the server is shutting down"
    /// The node has been unable to read the stored tokens for 4 seconds.
    ///
    /// Find the cause in the health response. The root token (`KVSTORE_TOKEN`) still works.
    TokensUnreadable    "tokens_unreadable"    Unavailable "the tokens of the store can't be read now"
    /// All PostgreSQL connections are in use, or the database was too slow to accept the write.
    ///
    /// Check the database's load and locks, and `--database-connections`.
    DatabaseBusy        "database_busy"        Overloaded  "the database does not keep up with the requests"
    /// PostgreSQL is unreachable, is restarting, or returned an error. Unconfirmed commits fail with 504.
    ///
    /// Find the cause in the log, and run `kvstore doctor`.
    DatabaseUnavailable "database_unavailable" Unavailable "the database did not answer, or answered with an error"
    /// PostgreSQL is a standby or is set to read-only.
    ///
    /// Complete the failover, or connect the node to the primary.
    DatabaseReadOnly    "database_read_only"   Unavailable "the database is read-only now, so the server only reads"
    /// An election is in progress, or too few nodes are running to elect a leader.
    ///
    /// If the error persists, start the missing nodes or repair the network.
    NoLeader            "no_leader"            Unavailable "the cluster has no leader; a majority of its nodes must be up to elect one"
    /// Too few nodes respond to confirm a read or commit a write. Writes already proposed fail with 504.
    ///
    /// Find the missing nodes with `kvstore cluster status`, then start them or repair the network.
    NoMajority          "no_majority"          Unavailable "a majority of the cluster's nodes can't be reached"
    /// The last known leader does not respond, and no other has been elected. Writes already forwarded fail with 504.
    ///
    /// Use another node. If all nodes fail, quorum is lost, so start the missing nodes.
    LeaderUnreachable   "leader_unreachable"   Unavailable "this node gets no answer from the cluster's leader"
    /// The node is still catching up with the cluster.
    ///
    /// Use another node or `consistency=stale`. If the error persists, check this node's disk.
    NodeBehind          "node_behind"          Unavailable "this node has not caught up with the cluster; use another node"
    /// The node is no longer a cluster member.
    ///
    /// Remove it from the load balancer, or add it again with an empty data directory.
    NodeRemoved         "node_removed"         Unavailable "this node was removed from its cluster; use another node"
    /// The node's log was rolled back, or its data differs from the leader's.
    ///
    /// Use another node, and follow the manual's procedure for the divergence alarm.
    NodeDiverged        "node_diverged"        Unavailable "this node has diverged from its cluster and waits for an operator; use another node"
    /// The leader's version does not support this kind of write.
    ///
    /// Finish upgrading the cluster.
    LeaderOutdated      "leader_outdated"      Unavailable "the cluster's leader can't do this until it is upgraded"
    /// The leader runs another version and sent no reason code that this node recognizes. The status is 504 if the outcome is unknown.
    ///
    /// Send the request to the leader to see its response, and finish the upgrade.
    Unspecified         "unspecified"          Overloaded  "the cluster's leader has another version, and gave no reason that is known here"
}

impl Reason {
    /// Its name in answers, metrics, logs and between nodes.
    #[must_use]
    pub const fn code(self) -> &'static str {
        self.row().0
    }
}

/// A reason with its circumstances. It displays them all, for the log; clients get
/// [`Rejection::detail`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    /// Why.
    pub reason: Reason,
    /// The reason's class, unless the outcome is unknown.
    pub class: RejectionClass,
    /// The underlying error, for the log. Clients see that of a full disk alone.
    pub cause: Option<Box<str>>,
    /// URL of the cluster node that the reason is about.
    pub node: Option<Box<str>>,
}

impl From<Reason> for Rejection {
    fn from(reason: Reason) -> Self {
        Self { reason, class: reason.row().1, cause: None, node: None }
    }
}

impl Rejection {
    /// Whether the same request may succeed later on this node and repeating it is safe.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        !matches!(
            (self.class, self.reason),
            (RejectionClass::NoSpace | RejectionClass::OutcomeUnknown, _)
                | (_, Reason::DataDamaged | Reason::NodeRemoved | Reason::NodeDiverged)
        )
    }

    /// The message for the client: what happened, and what to do.
    #[must_use]
    pub fn detail(&self) -> String {
        let public = Self { cause: None, ..self.clone() };
        match self.class {
            RejectionClass::RateLimited | RejectionClass::Overloaded => {
                format!("{public}; try again later")
            }
            RejectionClass::Unavailable => public.to_string(),
            RejectionClass::NoSpace => self.to_string(),
            RejectionClass::OutcomeUnknown => format!(
                "{public}. The write may have been applied or not; read the key before repeating it, or repeat it under its idempotency key"
            ),
        }
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.reason.row().2)?;
        self.node.iter().try_for_each(|node| write!(f, " (at {node})"))?;
        self.cause.iter().try_for_each(|cause| write!(f, ": {cause}"))
    }
}
