//! Reasons for refusing a valid request, of all tiers. A reason's word is the answer's `reason`, the label of `kvstore_refusals_total`, a
//! field of the log and a row in `docs/reference/errors.md`, so its meaning never changes.

use std::fmt;

/// What a client should do about a refusal. A protocol maps each class to one of its errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusalClass {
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
    ($($name:ident $word:literal $class:ident $text:literal)*) => {
        /// Why a request was refused.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Reason { $(#[doc = $text] $name,)* }

        impl Reason {
            /// All reasons, in the order of their declaration.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            const fn row(self) -> (&'static str, RefusalClass, &'static str) {
                match self { $(Self::$name => ($word, RefusalClass::$class, $text),)* }
            }
        }
    };
}

reasons! {
    RateLimited         "rate_limited"         RateLimited "the token allows fewer requests a second"
    TooManyRequests     "too_many_requests"    Overloaded  "too many requests are under way"
    TooManyConnections  "too_many_connections" Overloaded  "too many connections are open"
    TooManyListeners    "too_many_listeners"   Overloaded  "too many clients wait for changes"
    MemoryFull          "memory_full"          Overloaded  "the memory for requests in flight is used up"
    BuffersFull         "buffers_full"         Overloaded  "the memory for long heads of requests is used up"
    ReadQueueFull       "read_queue_full"      Overloaded  "too many reads are waiting"
    ReadTimeout         "read_timeout"         Unavailable "the disk did not answer a read in time"
    WriteQueueFull      "write_queue_full"     Overloaded  "too many writes are waiting"
    WriteQueueTimeout   "write_queue_timeout"  Overloaded  "the write waited too long for its turn"
    WriteStalled        "write_stalled"        Overloaded  "a write to the disk has stalled"
    Contention          "contention"           Overloaded  "other writes change the same keys all the time"
    DiskFull            "disk_full"            NoSpace     "there is no room for the write"
    DataDamaged         "data_damaged"         Unavailable "stored data is damaged, so the server only reads what is sound; see its health"
    StoreFailed         "store_failed"         Unavailable "the store has failed; see the server's log"
    ShuttingDown        "shutting_down"        Unavailable "the server is shutting down"
    TokensUnreadable    "tokens_unreadable"    Unavailable "the tokens of the store can't be read now"
    DatabaseBusy        "database_busy"        Overloaded  "the database does not keep up with the requests"
    DatabaseUnavailable "database_unavailable" Unavailable "the database did not answer, or answered with an error"
    DatabaseReadOnly    "database_read_only"   Unavailable "the database is read-only now, so the server only reads"
    NoLeader            "no_leader"            Unavailable "the cluster has no leader; a majority of its nodes must be up to elect one"
    NoMajority          "no_majority"          Unavailable "a majority of the cluster's nodes can't be reached"
    LeaderUnreachable   "leader_unreachable"   Unavailable "this node gets no answer from the cluster's leader"
    NodeBehind          "node_behind"          Unavailable "this node has not caught up with the cluster; use another node"
    NodeRemoved         "node_removed"         Unavailable "this node was removed from its cluster; use another node"
    NodeDiverged        "node_diverged"        Unavailable "this node has diverged from its cluster and waits for an operator; use another node"
    LeaderOutdated      "leader_outdated"      Unavailable "the cluster's leader can't do this until it is upgraded"
    Unspecified         "unspecified"          Overloaded  "the cluster's leader has another version, and gave no reason that is known here"
}

impl Reason {
    /// Its name in answers, metrics, logs and between nodes.
    #[must_use]
    pub const fn word(self) -> &'static str {
        self.row().0
    }
}

/// A reason with its circumstances. It displays them all, for the log; clients get [`Refusal::detail`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// Why.
    pub reason: Reason,
    /// The reason's class, unless the outcome is unknown.
    pub class: RefusalClass,
    /// The underlying error, for the log. Clients see that of a full disk alone.
    pub cause: Option<Box<str>>,
    /// URL of the cluster node that the reason is about.
    pub node: Option<Box<str>>,
}

impl From<Reason> for Refusal {
    fn from(reason: Reason) -> Self {
        Self { reason, class: reason.row().1, cause: None, node: None }
    }
}

impl Refusal {
    /// Whether the same request may succeed later on this node and repeating it is safe.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        !matches!(
            (self.class, self.reason),
            (RefusalClass::NoSpace | RefusalClass::OutcomeUnknown, _)
                | (_, Reason::DataDamaged | Reason::NodeRemoved | Reason::NodeDiverged)
        )
    }

    /// The message for the client: what happened, and what to do.
    #[must_use]
    pub fn detail(&self) -> String {
        let public = Self { cause: None, ..self.clone() };
        match self.class {
            RefusalClass::RateLimited | RefusalClass::Overloaded => format!("{public}; try again later"),
            RefusalClass::Unavailable => public.to_string(),
            RefusalClass::NoSpace => self.to_string(),
            RefusalClass::OutcomeUnknown => format!(
                "{public}. The write may have been applied or not; read the key before repeating it, or repeat it under its idempotency key"
            ),
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.reason.row().2)?;
        self.node.iter().try_for_each(|node| write!(f, " (at {node})"))?;
        self.cause.iter().try_for_each(|cause| write!(f, ": {cause}"))
    }
}
