//! The time limits that a short stall of the machine can reach. Each of them shortens a result,
//! splits a commit or fails a request, so tests that are not about these limits lengthen them.

use std::time::Duration;

/// One set of time limits, which a node passes to all of its tiers.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct TimeLimits {
    /// The time spent examining records for one page.
    pub scan: Duration,
    /// How long a batch waits for the committer, or a request for a database connection. It is then
    /// reported as not applied.
    pub queue_wait: Duration,
    /// How long a transaction that may block runs on an async worker. Once a group of transactions has
    /// run there for twice this long, its remaining such transactions move to a blocking thread.
    pub inline: Duration,
    /// After this time on a thread, a group postpones its remaining transactions that may block.
    pub group: Duration,
    /// After this time, a pipeline commits its finished operations, because it holds the locks of all
    /// of them.
    pub pipeline: Duration,
    /// The time for one attempt of a command, a script or an `EXEC`.
    pub transaction: Duration,
    /// How long a transaction waits for its key locks and a thread, including retries.
    pub lock_wait: Duration,
    /// How long a node waits for the latest change in its feed, before it empties its clients' caches.
    pub feed_lag: Duration,
    /// How long an invalidation waits for its connection, before that connection is closed.
    pub invalidation_wait: Duration,
    /// A node on PostgreSQL counts as crashed if it neither replies to a request nor has announced itself
    /// for this long.
    pub node_silence: Duration,
}

impl TimeLimits {
    /// The limits that the manual describes.
    pub const PRODUCTION: &Self = &Self {
        scan: Duration::from_millis(100),
        queue_wait: Duration::from_secs(5),
        inline: Duration::from_millis(1),
        group: Duration::from_millis(100),
        pipeline: Duration::from_millis(250),
        transaction: Duration::from_secs(5),
        lock_wait: Duration::from_secs(10),
        feed_lag: Duration::from_secs(3),
        invalidation_wait: Duration::from_secs(10),
        node_silence: Duration::from_secs(2),
    };

    /// The limits for tests, which an overloaded machine does not reach.
    pub const LONG: &Self = &Self {
        scan: Duration::from_secs(20),
        queue_wait: Duration::from_secs(50),
        inline: Duration::from_secs(1),
        group: Duration::from_secs(20),
        pipeline: Duration::from_secs(20),
        transaction: Duration::from_secs(50),
        lock_wait: Duration::from_secs(50),
        feed_lag: Duration::from_secs(30),
        invalidation_wait: Duration::from_secs(100),
        node_silence: Duration::from_secs(10),
    };
}
