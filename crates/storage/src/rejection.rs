//! Reasons for rejecting a valid request, shared by all layers. Each reason code appears in the
//! `reason` field of responses and log lines, as the label of `kvstore_refusals_total`, and in
//! `docs/reference/errors.md`, so its meaning must never change.

use std::fmt;

/// Indicates how a client should react to a rejection. Each protocol maps every class to one of its
/// errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RejectionClass {
    /// The request was not applied. The client should slow down.
    RateLimited,
    /// The request was not applied. The client should retry with backoff.
    Overloaded,
    /// The request was not applied. The client should retry later or on another node.
    Unavailable,
    /// The request was not applied. Retries will fail until an operator frees up disk space.
    NoSpace,
    /// The request may have been applied. The client should read the key first, or retry with the
    /// same idempotency key.
    OutcomeUnknown,
}

/// The properties of a reason, as listed in the table below.
struct ReasonRow {
    code: &'static str,
    class: RejectionClass,
    message: &'static str,
}

/// Defines `RejectionReason` from a table. Each row has the variant's documentation, followed by
/// its name, its reason code, its class and its message.
macro_rules! reasons {
    ($($(#[doc = $doc:literal])+ $name:ident $code:literal $class:ident $text:literal)*) => {
        /// The reason why a request was rejected.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum RejectionReason { $($(#[doc = $doc])+ $name,)* }

        impl RejectionReason {
            /// All reasons, in declaration order.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// Returns the variant's doc comment, from which `docs/reference/errors.md` is
            /// generated. Its first paragraph explains the cause, and its second paragraph advises
            /// the operator.
            #[must_use]
            pub const fn documentation(self) -> &'static str {
                match self { $(Self::$name => concat!($($doc, "\n"),+),)* }
            }

            const fn row(self) -> ReasonRow {
                match self {
                    $(Self::$name => {
                        ReasonRow { code: $code, class: RejectionClass::$class, message: $text }
                    })*
                }
            }
        }
    };
}

reasons! {
    /// The token exceeded its request rate.
    ///
    /// Slow the client down, or use a token with a higher rate.
    RateLimited         "rate_limited"         RateLimited "the token's rate limit was exceeded"
    /// The limit of 4,096 requests in flight was reached.
    ///
    /// If request latency has risen, check the disk or database. Otherwise, reduce client
    /// concurrency or use batches.
    TooManyRequests     "too_many_requests"    Overloaded  "too many requests are in flight"
    /// The server is at its connection limit. A new connection gets this error if the server has no
    /// idle or stalled connection to close. The server also sends this error to a client that has
    /// stalled while sending a request body, and then closes that connection to free its slot.
    ///
    /// Shrink client connection pools, or raise `--max-connections` and `--memory-mb`.
    TooManyConnections  "too_many_connections" Overloaded  "too many connections are open"
    /// Clients that are waiting for changes (watchers) already use half of `--max-connections`,
    /// which is their limit.
    ///
    /// Share one watcher per process, or raise `--max-connections` and `--memory-mb`.
    TooManyListeners    "too_many_listeners"   Overloaded  "too many clients are watching for \
        changes"
    /// The node is already sending four exports.
    ///
    /// Wait for one to finish, or use another node.
    TooManyExports      "too_many_exports"     Overloaded  "too many exports are in progress"
    /// The server has run out of memory for request bodies and unread responses, or one of the
    /// [shares](../operations/server.md#memory) for subscriptions and waiting commands is full.
    ///
    /// Raise `--memory-mb`, use smaller batches and pages, or find the clients that read slowly.
    MemoryFull          "memory_full"          Overloaded  "the memory budget for in-flight \
        requests is exhausted"
    /// The request's headers are larger than the 8 KiB buffer that every connection has, and the
    /// server has no memory left to enlarge that buffer.
    ///
    /// Send fewer or shorter headers, such as cookies, or raise `--memory-mb`.
    BuffersFull         "buffers_full"         Overloaded  "the memory budget for large request \
        headers is exhausted"
    /// Reads arrive faster than the disk or database can serve them, and 4,096 are already waiting.
    /// A Redis command that lists keys or reads a large hash also fails with this reason if no
    /// worker thread becomes free within 10 seconds.
    ///
    /// Reduce the load, raise `--memory-mb` for a larger cache, or use a faster disk.
    ReadQueueFull       "read_queue_full"      Overloaded  "too many reads are waiting"
    /// A read waited 30 seconds for the disk.
    ///
    /// Check the disk with `iostat -x` and `dmesg`.
    ReadTimeout         "read_timeout"         Unavailable "reading the data took too long"
    /// Writes arrive faster than they can be committed.
    ///
    /// Reduce write concurrency or use batches.
    WriteQueueFull      "write_queue_full"     Overloaded  "too many writes are waiting"
    /// The write was canceled because it had waited in the queue for 5 seconds while earlier writes
    /// were being committed. A bulk write can wait for 30 seconds if earlier ones make progress. A
    /// Redis transaction or script also fails with this reason if it waits 10 seconds for a worker
    /// thread or for other transactions to release its keys.
    ///
    /// Check whether the disk or database is slow. `kvstore doctor` measures sync latency.
    WriteQueueTimeout   "write_queue_timeout"  Overloaded  "the write timed out in the queue"
    /// A commit has not finished after 30 seconds. Writes that may be part of that commit fail with
    /// 504, and other writes fail with 503.
    ///
    /// Check the disk with `iostat -x` and `dmesg`. Writes resume when the disk responds.
    WriteStalled        "write_stalled"        Overloaded  "a write to the disk has stalled"
    /// The write kept conflicting with other nodes' changes to the same keys or tokens, or another
    /// database transaction has locked the rows that it needs.
    ///
    /// Retry. Spread frequent writes over more keys, and look for long transactions in
    /// `pg_stat_activity`.
    Contention          "contention"           Overloaded  "the write kept conflicting with other \
        writes to the same keys"
    /// Disk space, inodes or a quota are exhausted. `detail` names the resource and the node.
    ///
    /// Free disk space. Writes resume automatically.
    DiskFull            "disk_full"            NoSpace     "there is not enough disk space for \
        the write"
    /// The store detected corruption and rejects writes.
    ///
    /// Read the details in the health response. Stop the server, run `kvstore check`, and restore a
    /// backup.
    DataDamaged         "data_damaged"         Unavailable "stored data is corrupt, so the server \
        only serves reads of intact data; see its health endpoint"
    /// A write, a disk sync or an internal task failed. Writes that were in progress fail with 504.
    ///
    /// Find the cause in the log. If the server exited with code 5, check the disk before you
    /// restart it.
    StoreFailed         "store_failed"         Unavailable "the store has failed; see the \
        server's log"
    /// The server is shutting down.
    ///
    /// Retry, on another node if possible.
    ShuttingDown        "shutting_down"        Unavailable "the server is shutting down"
    /// The node has been unable to read the stored tokens for 4 seconds.
    ///
    /// Find the cause in the health response. The root token (`KVSTORE_TOKEN`) still works.
    TokensUnreadable    "tokens_unreadable"    Unavailable "the store's tokens cannot be read at \
        the moment"
    /// All PostgreSQL connections are in use, or the database was too slow to accept the write.
    ///
    /// Check the database's load and locks, and `--database-connections`.
    DatabaseBusy        "database_busy"        Overloaded  "the database cannot keep up with the \
        requests"
    /// PostgreSQL is unreachable, is restarting, is a standby, or returned an error. Unconfirmed
    /// commits fail with 504.
    ///
    /// Find the cause in the log, and run `kvstore doctor`. For a standby, complete the failover,
    /// or connect the node to the primary.
    DatabaseUnavailable "database_unavailable" Unavailable "the database did not respond or \
        returned an error"
    /// PostgreSQL is set to read-only.
    ///
    /// Free space if the database's disk is full, or turn off `default_transaction_read_only`.
    DatabaseReadOnly    "database_read_only"   Unavailable "the database is currently read-only, \
        so the server only serves reads"
    /// An election is in progress, too few nodes are running to elect a leader, or this node has
    /// not joined a cluster yet.
    ///
    /// If the error persists, start the missing nodes or repair the network.
    NoLeader            "no_leader"            Unavailable "the cluster has no leader; a majority \
        of its nodes must be up to elect one"
    /// Too few nodes respond to confirm a read or commit a write. Writes that the leader had
    /// already started to replicate fail with 504.
    ///
    /// Find the missing nodes with `kvstore cluster status`, then start them or repair the network.
    NoMajority          "no_majority"          Unavailable "a majority of the cluster nodes is \
        unreachable"
    /// The last known leader does not respond, and no new leader has been elected. Writes that this
    /// node had already forwarded to the leader fail with 504.
    ///
    /// Use another node. If every node returns this error, quorum is lost, so start the missing
    /// nodes.
    LeaderUnreachable   "leader_unreachable"   Unavailable "this node cannot reach the cluster \
        leader"
    /// The node is still catching up with the cluster.
    ///
    /// Use another node, or read with `consistency=stale` if outdated data is acceptable. If the
    /// error persists, check this node's disk.
    NodeBehind          "node_behind"          Unavailable "this node has not caught up with the \
        cluster; use another node"
    /// The node is no longer a cluster member.
    ///
    /// Remove the node from the load balancer, or add it to the cluster again with an empty data
    /// directory.
    NodeRemoved         "node_removed"         Unavailable "this node was removed from its \
        cluster; use another node"
    /// The node's log or data contradicts the rest of the cluster, for example because a disk was
    /// restored from an image.
    ///
    /// Send requests to another node, and
    /// [respond to the divergence alarm](../operations/cluster.md#respond-to-the-divergence-alarm).
    NodeDiverged        "node_diverged"        Unavailable "this node has diverged from its \
        cluster and needs an operator's attention; use another node"
    /// The leader's version does not support this kind of write.
    ///
    /// Finish upgrading the cluster.
    LeaderOutdated      "leader_outdated"      Unavailable "the cluster leader must be upgraded \
        before it can handle this request"
    /// The leader runs another version and sent no reason code that this node recognizes. The
    /// status is 504 if the outcome is unknown.
    ///
    /// Send the request to the leader to see its response, and finish the upgrade.
    Unspecified         "unspecified"          Overloaded  "the cluster leader runs a different \
        version and rejected the request for a reason that this node does not recognize"
}

impl RejectionReason {
    /// Returns the reason code used in responses, metrics, logs and messages between nodes.
    #[must_use]
    pub const fn code(self) -> &'static str {
        self.row().code
    }
}

/// A rejection reason with its context. `Display` includes all of the context and is meant for the
/// log. Clients receive [`Rejection::detail`] instead.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    pub reason: RejectionReason,
    /// The class of the reason, or `OutcomeUnknown` if the write may have been applied.
    pub class: RejectionClass,
    /// The underlying error, for the log. Clients see it only if the disk or the memory is full.
    pub cause: Option<Box<str>>,
    /// The URL of the cluster node that the rejection refers to.
    pub node: Option<Box<str>>,
    /// Whether only one shard of the store has failed, so that other keys may be available.
    pub is_partial: bool,
    /// Whether the request went to a server that no longer stores its keys.
    pub is_misrouted: bool,
}

impl From<RejectionReason> for Rejection {
    fn from(reason: RejectionReason) -> Self {
        Self {
            reason,
            class: reason.row().class,
            cause: None,
            node: None,
            is_partial: false,
            is_misrouted: false,
        }
    }
}

impl Rejection {
    /// Returns whether it is safe to retry the request on this node and the retry may succeed.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        let class_allows_retry =
            !matches!(self.class, RejectionClass::NoSpace | RejectionClass::OutcomeUnknown);
        let needs_operator = matches!(
            self.reason,
            RejectionReason::DataDamaged
                | RejectionReason::NodeRemoved
                | RejectionReason::NodeDiverged
        );
        class_allows_retry && !needs_operator
    }

    /// Returns the message for the client, which explains what happened and what to do.
    #[must_use]
    pub fn detail(&self) -> String {
        // The cause is internal, unless it tells the client which memory or disk resource is full.
        let is_memory_full =
            self.class == RejectionClass::Overloaded && self.reason == RejectionReason::MemoryFull;
        let shows_cause = is_memory_full || self.class == RejectionClass::NoSpace;
        let mut public = self.clone();
        if !shows_cause {
            public.cause = None;
        }

        match self.class {
            RejectionClass::RateLimited | RejectionClass::Overloaded => {
                format!("{public}; try again later")
            }
            RejectionClass::Unavailable | RejectionClass::NoSpace => public.to_string(),
            RejectionClass::OutcomeUnknown => format!(
                "{public}. The write may or may not have been applied; read the key before \
                 retrying, or retry with the same idempotency key"
            ),
        }
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.reason.row().message)?;
        if let Some(node) = &self.node {
            write!(f, " (at {node})")?;
        }
        if let Some(cause) = &self.cause {
            write!(f, ": {cause}")?;
        }
        Ok(())
    }
}
