//! The state that a connection keeps between commands, and the code that passes each reply to the
//! metrics, the request log and the socket.

use std::{
    collections::HashMap,
    io,
    ops::Range,
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use bytes::Bytes;
use kvstore_service::{Caller, CallerCache, Reservation};

use crate::{
    commands::COMMAND_TABLE,
    connection::{barriers::Barriers, pipeline_tracker::PipelineTracker, socket::RespSocket},
    error::{CommandError, display_bytes},
    execution::operation::KeyRevisions,
    handler::{
        command::{CommandCall, CommandResult, CommandSpec},
        properties::{CommandFlag, CommandKind, ConnectionAction},
    },
    node::{
        channels::{Subscription, SubscriptionKind},
        client::{ClientSettings, ReplyMode},
        mailbox::Mailbox,
        monitors::MonitorReceiver,
        state::RespNode,
        watch_counts::CountedWatches,
    },
    protocol::reply::{Reply, RespVersion},
};

/// The approximate length to which the error for an unknown command quotes its arguments.
const PREVIEW_BYTES_MAX: usize = 128;

/// A command as it was received.
#[derive(Clone, Copy)]
pub(crate) struct RespRequest<'a> {
    /// The command's specification. `table_index` is its index in the command table, or an index
    /// past the end if the command is unknown.
    pub(crate) spec: Option<&'static CommandSpec>,
    pub(crate) table_index: usize,
    pub(crate) bytes: &'a Bytes,
    /// The ranges of the command name and its arguments in `bytes`.
    pub(crate) argument_ranges: &'a [Range<usize>],
}

impl<'a> RespRequest<'a> {
    /// Looks up the command that the first argument names.
    #[inline]
    pub(crate) fn new(bytes: &'a Bytes, argument_ranges: &'a [Range<usize>]) -> Self {
        let name = argument_ranges.first().and_then(|name| bytes.get(name.clone()));
        let (table_index, spec) = name.and_then(|name| COMMAND_TABLE.find(name)).unzip();
        let table_index = table_index.unwrap_or(COMMAND_TABLE.specs.len());
        Self { spec, table_index, bytes, argument_ranges }
    }

    /// Returns an argument, or an empty slice if the command has no such argument.
    pub(crate) fn argument(&self, index: usize) -> &'a [u8] {
        let range = self.argument_ranges.get(index);
        range.and_then(|range| self.bytes.get(range.clone())).unwrap_or_default()
    }

    /// Returns the specification if the command is known and has a valid number of arguments.
    pub(crate) fn valid_spec(&self) -> Option<&'static CommandSpec> {
        self.spec.filter(|spec| spec.accepts(self.argument_ranges.len()))
    }

    /// Like [`Self::valid_spec`], but also checks the subcommand.
    #[inline]
    pub(crate) fn checked_spec(&self) -> Result<&'static CommandSpec, CommandError> {
        let spec = self.valid_spec().ok_or_else(|| self.validation_error())?;
        if let Some(subcommands) = spec.options.subcommands {
            subcommands.check(self.argument(1), self.argument_ranges.len())?;
        }
        Ok(spec)
    }

    pub(crate) fn name(&self) -> &'static str {
        self.spec.map_or("unknown", |spec| spec.name)
    }

    pub(crate) fn action(&self) -> Option<ConnectionAction> {
        self.spec?.options.action
    }

    pub(crate) fn changes_subscriptions(&self) -> bool {
        use ConnectionAction::{Subscribe, Unsubscribe};
        matches!(self.action(), Some(Subscribe(_) | Unsubscribe(_)))
    }

    /// Returns the arguments after the command name.
    pub(crate) fn arguments(&self) -> impl Iterator<Item = Bytes> {
        self.argument_ranges.iter().skip(1).map(|argument| self.bytes.slice(argument.clone()))
    }

    pub(crate) fn call(&self) -> Option<CommandCall> {
        Some(CommandCall { spec: self.valid_spec()?, arguments: self.arguments().collect() })
    }

    /// Adds the command's reply to the metrics and to the counters of `INFO`.
    #[inline]
    pub(crate) fn count_reply(&self, node: &RespNode, reply: &Reply) {
        let has_failed = matches!(reply, Reply::Error(_));
        node.metrics.count(self.table_index, has_failed, 1);
        if has_failed {
            node.stats.errors.fetch_add(1, Ordering::Relaxed);
        }

        let is_lookup = self.spec.is_some_and(|spec| spec.has(CommandFlag::Lookup));
        let values = match reply {
            Reply::Bulk(_) | Reply::Null if is_lookup => std::slice::from_ref(reply),
            Reply::Array(values) if is_lookup => values,
            _ => &[],
        };
        let misses = values.iter().filter(|value| matches!(value, Reply::Null)).count();
        node.stats.count_lookups(values.len(), misses);
    }

    #[cold]
    pub(crate) fn log_if_unsupported(&self, node: &RespNode) {
        let name = self.argument(0);
        let subcommand = self.argument(1);
        let Some(spec) = self.spec else {
            node.unsupported.log(&[name]);
            return;
        };

        if spec.options.subcommands.is_some_and(|known| !known.contains(subcommand)) {
            node.unsupported.log(&[name, subcommand]);
        }
    }

    /// Returns the key that the request log shows.
    fn logged_key(&self) -> Option<String> {
        let call = self.call().filter(|call| call.spec.kind != CommandKind::Script)?;
        let name = call.spec.key_names(&call.arguments).next()?;
        Some(display_bytes(name).into_owned())
    }

    /// Returns the error for an unknown command or a wrong number of arguments.
    #[cold]
    fn validation_error(&self) -> CommandError {
        if let Some(spec) = self.spec {
            return CommandError::arity(spec.name);
        }

        let mut preview = String::new();
        for argument in (1..self.argument_ranges.len()).map(|index| self.argument(index)) {
            let remaining = PREVIEW_BYTES_MAX.saturating_sub(preview.len());
            if remaining == 0 {
                break;
            }
            let shown = argument.get(..remaining).unwrap_or(argument);
            preview += &format!("'{}' ", display_bytes(shown));
        }

        let name = display_bytes(self.argument(0));
        format!("ERR unknown command '{name}', with args beginning with: {preview}").into()
    }
}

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

    /// Counts, logs and sends the reply to a command.
    pub(crate) async fn send_result(
        &mut self,
        request: &RespRequest<'_>,
        result: CommandResult,
    ) -> io::Result<()> {
        let Some(large) = self.buffer_result(request, result)? else { return Ok(()) };
        Box::pin(self.socket.send(large, self.client.version)).await
    }

    /// Like [`Self::send_result`], but only buffers the reply. A reply that does not fit into the
    /// output buffer is returned for the caller to send. An error means that the connection closes.
    pub(crate) fn buffer_result(
        &mut self,
        request: &RespRequest<'_>,
        result: CommandResult,
    ) -> io::Result<Option<Reply>> {
        let reply = match result {
            Ok(reply) => reply,
            Err(error) if self.closes_instead_of(&error) => {
                let has_failed = true;
                self.node.metrics.count(request.table_index, has_failed, 1);
                self.report_unavailable();
                self.is_closing = true;
                return Err(error.into_disconnect());
            }
            Err(error) => error.into_reply(),
        };
        self.record_reply(request, &reply);

        // `should_send_reply` updates the settings to count a skipped reply. The settings are
        // shared, so `make_mut` may copy them, which the usual mode avoids.
        let should_send = match self.client.reply_mode {
            ReplyMode::On => true,
            _ => Arc::make_mut(&mut self.client).should_send_reply(),
        };
        // As in Redis, `CLIENT REPLY` does not suppress the confirmations of subscriptions.
        if !should_send && !matches!(reply, Reply::Push(_)) {
            return Ok(None);
        }

        let Some(reply) = self.defer(reply) else { return Ok(None) };
        Ok(self.socket.buffer(reply, self.client.version))
    }

    /// Returns a reply that can be sent now, or queues it if it must wait for earlier messages.
    pub(crate) fn defer(&mut self, reply: Reply) -> Option<Reply> {
        match &mut self.subscriptions {
            Some(subscriptions) => subscriptions.barriers.defer(reply),
            None => Some(reply),
        }
    }

    /// Counts and logs a series of commands with the same name whose replies are already in the
    /// socket's buffer.
    pub(crate) fn record_replies(&self, requests: &[RespRequest<'_>]) {
        if let Some(first) = requests.first() {
            let has_failed = false;
            self.node.metrics.count(first.table_index, has_failed, requests.len());
        }
        if tracing::enabled!(target: "requests", tracing::Level::DEBUG) {
            for request in requests {
                self.log(request, None);
            }
        }
    }

    /// Counts and logs the reply to a command.
    #[inline]
    fn record_reply(&self, request: &RespRequest<'_>, reply: &Reply) {
        request.count_reply(self.node, reply);

        let error_code = match reply {
            Reply::Error(text) => text.split(|byte| *byte == b' ').next(),
            _ => None,
        };
        if error_code.is_some() && self.has_token() {
            request.log_if_unsupported(self.node);
        }
        if tracing::enabled!(target: "requests", tracing::Level::DEBUG) {
            self.log(request, error_code);
        }
    }

    /// Writes to the request log. The log includes a command's first key, but never a value or a
    /// password.
    fn log(&self, request: &RespRequest<'_>, error: Option<&[u8]>) {
        tracing::debug!(
            target: "requests",
            peer = self.client.peer.map(tracing::field::display),
            token = Some(&*self.client.user).filter(|user| !user.is_empty()),
            command = request.name(),
            key = request.logged_key().map(tracing::field::debug),
            error = error.map(|code| tracing::field::debug(display_bytes(code))),
            "answered"
        );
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
        self.node.clients.lock().remove(&self.client.id);
    }
}
