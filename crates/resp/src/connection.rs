//! `Connection`: a client's state between its commands, and the way of each reply: to the metrics, the request log and the socket.

use std::{
    collections::HashMap,
    io,
    ops::Range,
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use bytes::Bytes;
use kvstore_service::{Caller, CallerCache, Reservation};
use kvstore_types::{Key, Revision};

use crate::{
    channels::{Subscription, Topic},
    client::{Client, ReplyMode},
    command::{Call, CommandResult, CommandSpec, Keys},
    error::{CommandError, display_bytes},
    mailbox::Mailbox,
    metrics::CommandMetrics,
    node::Node,
    reply::Reply,
    socket::Socket,
};

/// A command as it was received.
#[derive(Clone, Copy)]
pub(crate) struct Request<'a> {
    /// Its row, and the place of that in the table; past its end for an unknown command.
    pub(crate) spec: Option<&'static CommandSpec>,
    pub(crate) table_index: usize,
    pub(crate) bytes: &'a Bytes,
    /// Where its name and arguments are in the bytes.
    pub(crate) argument_ranges: &'a [Range<usize>],
}

impl<'a> Request<'a> {
    pub(crate) fn range(&self, index: usize) -> &'a [u8] {
        self.argument_ranges
            .get(index)
            .and_then(|range| self.bytes.get(range.clone()))
            .unwrap_or_default()
    }

    /// Its row, where it is known and has as many arguments as it takes.
    pub(crate) fn valid_spec(&self) -> Option<&'static CommandSpec> {
        self.spec.filter(|spec| spec.accepts(self.argument_ranges.len()))
    }

    pub(crate) fn arguments(&self) -> impl Iterator<Item = Bytes> {
        self.argument_ranges.iter().skip(1).map(|range| self.bytes.slice(range.clone()))
    }

    pub(crate) fn call(&self) -> Option<Call> {
        Some(Call { spec: self.valid_spec()?, arguments: self.arguments().collect() })
    }

    /// Why it has no valid row.
    pub(crate) fn validation_error(&self) -> CommandError {
        if let Some(spec) = self.spec {
            return CommandError::arity(spec.name);
        }
        let mut preview = String::new();
        for argument in (1..self.argument_ranges.len()).map(|index| self.range(index)) {
            let Some(remaining @ 1..) = 128_usize.checked_sub(preview.len()) else { break };
            preview +=
                &format!("'{}' ", display_bytes(argument.get(..remaining).unwrap_or(argument)));
        }
        format!(
            "ERR unknown command '{}', with args beginning with: {preview}",
            display_bytes(self.range(0))
        )
        .into()
    }
}

/// The commands between MULTI and EXEC.
pub(crate) struct TransactionQueue {
    pub(crate) calls: Vec<Call>,
    pub(crate) reservation: Reservation,
    /// One was refused, so EXEC runs none.
    pub(crate) is_aborted: bool,
}

/// The keys of WATCH, each with the revision that it had.
pub(crate) struct WatchedKeys {
    pub(crate) keys: Vec<(Key, Option<Revision>)>,
    /// A WATCH was refused. The client may have sent its transaction already, which must not run unguarded.
    pub(crate) has_failed: bool,
    pub(crate) reservation: Reservation,
}

/// What a connection has subscribed to; never empty between two commands.
pub(crate) struct Subscriptions {
    /// The connection ends with its rights.
    pub(crate) caller: Arc<Caller>,
    pub(crate) mailbox: Arc<Mailbox>,
    pub(crate) topics: HashMap<(Topic, Bytes), Arc<Subscription>>,
}

pub(crate) struct Connection<'a> {
    pub(crate) node: &'a Arc<Node>,
    pub(crate) metrics: &'a CommandMetrics,
    pub(crate) socket: Socket,
    pub(crate) client: Arc<Client>,
    pub(crate) callers: CallerCache,
    pub(crate) queue: Option<Box<TransactionQueue>>,
    pub(crate) watched: Option<Box<WatchedKeys>>,
    pub(crate) subscriptions: Option<Box<Subscriptions>>,
    /// Since when the rest of a command is awaited.
    pub(crate) incomplete_since: Option<Instant>,
    /// It ends once its replies are sent.
    pub(crate) is_closing: bool,
}

impl Connection<'_> {
    /// The caller, as long as the connection's token is good.
    pub(crate) fn caller(&mut self) -> Result<Arc<Caller>, CommandError> {
        Ok(Arc::clone(self.callers.caller(&self.node.service, self.client.token.as_deref())?))
    }

    /// Whether it has shown a token, or needs none. The token may have ended since.
    pub(crate) fn has_token(&self) -> bool {
        self.client.token.is_some() || !self.node.service.token_cache().has_root()
    }

    /// Shows the client's settings to CLIENT LIST.
    pub(crate) fn register(&self) {
        self.node.clients.lock().insert(self.client.id, Arc::clone(&self.client));
    }

    /// Answers a command.
    pub(crate) async fn result(
        &mut self,
        request: &Request<'_>,
        result: CommandResult,
    ) -> io::Result<()> {
        let reply = result.unwrap_or_else(CommandError::into_reply);
        let error = if let Reply::Error(text) = &reply {
            text.split(|byte| *byte == b' ').next()
        } else {
            None
        };
        self.metrics.count(request.table_index, error.is_some(), 1);
        if error.is_some() {
            self.node.stats.errors.fetch_add(1, Ordering::Relaxed);
        }
        self.log(request, error);
        let should_send = self.client.reply_mode == ReplyMode::On
            || Arc::make_mut(&mut self.client).should_send_reply();
        if should_send { self.socket.send(reply, self.client.version).await } else { Ok(()) }
    }

    /// Counts and logs commands of one name whose replies are in the socket's buffer already.
    pub(crate) fn record_replies(&self, requests: &[Request<'_>]) {
        requests
            .first()
            .into_iter()
            .for_each(|first| self.metrics.count(first.table_index, false, requests.len()));
        if tracing::enabled!(target: "requests", tracing::Level::DEBUG) {
            requests.iter().for_each(|request| self.log(request, None));
        }
    }

    /// The request log has a command's first key, and no value or password.
    fn log(&self, request: &Request<'_>, error: Option<&[u8]>) {
        tracing::debug!(
            target: "requests",
            peer = self.client.peer.map(tracing::field::display),
            token = Some(&*self.client.user).filter(|user| !user.is_empty()),
            command = request.spec.map_or("unknown", |spec| spec.name),
            key = request.spec.filter(|spec| !matches!(spec.keys, Keys::None | Keys::Counted)).map(|_| tracing::field::debug(display_bytes(request.range(1)))),
            error = error.map(|code| tracing::field::debug(display_bytes(code))),
            "answered"
        );
    }

    pub(crate) fn unsubscribe_all(&mut self) {
        for (topic, name) in self
            .subscriptions
            .take()
            .into_iter()
            .flat_map(|subscriptions| subscriptions.topics.into_keys())
        {
            self.node.channels.unsubscribe(topic, &name, self.client.id);
        }
    }
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        self.unsubscribe_all();
        self.node.clients.lock().remove(&self.client.id);
    }
}
