//! The state that a connection keeps between commands.

use std::{collections::HashMap, sync::Arc, time::Instant};

use bytes::Bytes;
use kvstore_service::{Caller, CallerCache, Reservation};

use crate::{
    connection::{
        closing::pipeline_tracker::PipelineTracker, socket::RespSocket,
        subscriber::barriers::Barriers,
    },
    error::CommandError,
    execution::operation::KeyRevisions,
    handler::{call::CommandCall, command::CommandSpec, properties::CommandFlag},
    node::{
        channels::{Subscription, SubscriptionKind},
        client::ClientSettings,
        mailbox::Mailbox,
        monitors::MonitorReceiver,
        state::RespNode,
        tracking::tracker::Registration,
        watch_counts::CountedWatches,
    },
    protocol::reply::RespVersion,
};

/// The requirements that a command or a `MULTI` block places on its run, which is the group of
/// commands that are executed together with it.
#[derive(Clone, Copy, Default)]
pub(crate) struct RunNeeds {
    /// An upper bound on the number of keys.
    pub(crate) keys: usize,
    pub(crate) is_separate_run: bool,
}

impl RunNeeds {
    /// Adds a command to a block. A block with `SELECT` needs a separate run, because the keys of
    /// later commands would depend on whether the block succeeds.
    pub(crate) fn add_queued(&mut self, spec: &CommandSpec, arguments: usize) {
        self.keys += spec.keys_max(arguments);
        self.is_separate_run |= !spec.can_share_run() || spec.has(CommandFlag::Selects);
    }
}

/// The commands queued between `MULTI` and `EXEC`.
pub(crate) struct TransactionQueue {
    pub(crate) calls: Vec<CommandCall>,
    pub(crate) needs: RunNeeds,
    pub(crate) reservation: Reservation,
    /// Whether a command was rejected, in which case `EXEC` runs none of them.
    pub(crate) is_aborted: bool,
}

/// The keys passed to `WATCH`, each with its revision at that time.
pub(crate) struct WatchedKeys {
    pub(crate) keys: KeyRevisions,
    /// Whether a `WATCH` failed. The client may already have sent its transaction, which must not
    /// run without the check.
    pub(crate) has_failed: bool,
    pub(crate) reservation: Reservation,
    /// Includes these keys in the node's statistics until it is dropped.
    pub(crate) counted: CountedWatches,
}

/// The subscriptions of a connection. This value is dropped once the end of the last one has been
/// confirmed.
pub(crate) struct Subscriptions {
    /// The caller that subscribed. The connection is closed if its permissions are revoked or
    /// expire.
    pub(crate) caller: Arc<Caller>,
    pub(crate) mailbox: Arc<Mailbox>,
    pub(crate) topics: HashMap<(SubscriptionKind, Bytes), Arc<Subscription>>,
    /// Holds back the replies to commands such as `UNSUBSCRIBE` until the messages that were
    /// published before those commands have been sent.
    pub(crate) barriers: Barriers,
}

/// The progress of closing a connection because its node is stopping or cannot serve. A close is
/// often better than an error, because job workers exit on an error but reconnect after a close.
#[derive(Default)]
pub(crate) struct Release {
    /// When the connection learned that it must close.
    pub(crate) since: Option<Instant>,
    /// Whether all further uses of the store are rejected. This stays set after the outage, so that
    /// the later commands of a pipeline do not succeed after earlier ones were rejected.
    pub(crate) is_rejecting: bool,
    /// Whether the error reply in the output buffer is discarded and the connection is closed
    /// instead. The error is still sent if more commands arrive, which reveals a pipeline.
    pub(crate) withholds_error: bool,
}

pub(crate) struct RespConnection<'a> {
    pub(crate) node: &'a Arc<RespNode>,
    pub(crate) socket: RespSocket,
    pub(crate) client: Arc<ClientSettings>,
    pub(crate) callers: CallerCache,
    pub(crate) queue: Option<Box<TransactionQueue>>,
    pub(crate) watched: Option<Box<WatchedKeys>>,
    pub(crate) subscriptions: Option<Box<Subscriptions>>,
    pub(crate) monitor: Option<Box<MonitorReceiver>>,
    /// The connection's place in the tracking table, while it tracks keys.
    pub(crate) registration: Option<Box<Registration>>,
    /// The time since which the connection has been waiting for the rest of a partially received
    /// command.
    pub(crate) incomplete_since: Option<Instant>,
    /// Whether the connection closes once its replies are sent.
    pub(crate) is_closing: bool,
    pub(crate) pipeline: PipelineTracker,
    pub(crate) release: Release,
}

impl RespConnection<'_> {
    /// Returns the caller, provided that the connection's token is still valid.
    pub(crate) fn caller(&mut self) -> Result<Arc<Caller>, CommandError> {
        Ok(Arc::clone(self.callers.caller(&self.node.service, self.client.token.as_deref())?))
    }

    /// Returns whether the connection has presented a token or does not need one. The token may
    /// have become invalid since then.
    pub(crate) fn has_token(&self) -> bool {
        self.client.token.is_some() || !self.node.service.token_cache().has_root()
    }

    pub(crate) fn is_resp2_subscriber(&self) -> bool {
        self.subscriptions.as_ref().is_some_and(|subscriptions| !subscriptions.topics.is_empty())
            && self.client.version == RespVersion::Resp2
    }

    /// Stores the client's current settings in the node's client list, which `CLIENT LIST` reads.
    pub(crate) fn register(&self) {
        self.node.clients.lock().insert(self.client.id, Arc::clone(&self.client));
    }

    pub(crate) fn unsubscribe_all(&mut self) {
        let Some(subscriptions) = self.subscriptions.take() else { return };
        self.client.activity.clear_subscriptions();
        for subscription in subscriptions.topics.values().chain(subscriptions.barriers.ending()) {
            self.node.channels.unsubscribe(subscription);
        }
    }
}

impl Drop for RespConnection<'_> {
    fn drop(&mut self) {
        self.unsubscribe_all();
        self.stop_tracking();
        self.node.clients.lock().remove(&self.client.id);
    }
}
