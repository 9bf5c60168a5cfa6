//! One connection's subscription to one channel or pattern. It receives the messages within a range
//! of store revisions.

use std::{
    collections::HashMap,
    sync::{Arc, OnceLock},
};

use kvstore_service::Caller;
use kvstore_types::Revision;
use tokio_util::task::{AbortOnDropHandle, TaskTracker, task_tracker::TaskTrackerToken};

use crate::node::mailbox::{Mailbox, MessageRoute};

pub(crate) struct Subscription {
    pub(super) id: u64,
    pub(super) connection: u64,
    pub(in crate::node) mailbox: Arc<Mailbox>,
    pub(super) caller: Arc<Caller>,
    pub(crate) route: Arc<MessageRoute>,
    /// The subscription receives the messages after this revision.
    pub(super) start: Revision,
    /// The last revision that it receives, if a new subscription begins while this one is ending.
    pub(crate) end: OnceLock<Revision>,
    /// Tracks the unfinished transactions that have counted this subscription as a receiver. Once
    /// the tracker is closed, `PUBLISH` no longer counts the subscription.
    pub(crate) publishers: TaskTracker,
    /// Set if the subscription receives keyspace notifications.
    pub(crate) notifications: OnceLock<Arc<NotificationTask>>,
}

impl Subscription {
    pub(crate) fn covers(&self, revision: Revision) -> bool {
        revision > self.start && self.end.get().is_none_or(|end| revision <= *end)
    }
}

/// The task that sends keyspace notifications (`notifications.rs`).
pub(crate) type NotificationTask = AbortOnDropHandle<()>;

/// The subscriptions that a transaction has counted as receivers, keyed by subscription ID. None of
/// them can end until the transaction drops this value.
#[derive(Default)]
pub(crate) struct CountedReceivers(pub(super) HashMap<u64, TaskTrackerToken>);
