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
    client::{Client, Replies},
    command::{Answer, Call, Keys, Spec},
    error::{Failure, shown},
    mailbox::Mailbox,
    metrics::Metrics,
    node::Node,
    reply::Reply,
    socket::Socket,
};

/// A command as it was received.
#[derive(Clone, Copy)]
pub(crate) struct Request<'a> {
    /// Its row, and the place of that in the table; past its end for an unknown command.
    pub(crate) spec: Option<&'static Spec>,
    pub(crate) place: usize,
    pub(crate) bytes: &'a Bytes,
    /// Where its name and arguments are in the bytes.
    pub(crate) words: &'a [Range<usize>],
}

impl<'a> Request<'a> {
    pub(crate) fn word(&self, index: usize) -> &'a [u8] {
        self.words.get(index).and_then(|word| self.bytes.get(word.clone())).unwrap_or_default()
    }

    /// Its row, where it is known and has as many arguments as it takes.
    pub(crate) fn valid_spec(&self) -> Option<&'static Spec> {
        self.spec.filter(|spec| spec.takes(self.words.len()))
    }

    pub(crate) fn arguments(&self) -> impl Iterator<Item = Bytes> {
        self.words.iter().skip(1).map(|word| self.bytes.slice(word.clone()))
    }

    pub(crate) fn call(&self) -> Option<Call> {
        Some(Call { spec: self.valid_spec()?, arguments: self.arguments().collect() })
    }

    /// Why it has no valid row.
    pub(crate) fn fault(&self) -> Failure {
        if let Some(spec) = self.spec {
            return Failure::arity(spec.name);
        }
        let mut first = String::new();
        for word in (1..self.words.len()).map(|index| self.word(index)) {
            let Some(room @ 1..) = 128_usize.checked_sub(first.len()) else { break };
            first += &format!("'{}' ", shown(word.get(..room).unwrap_or(word)));
        }
        format!("ERR unknown command '{}', with args beginning with: {first}", shown(self.word(0)))
            .into()
    }
}

/// The commands between MULTI and EXEC.
pub(crate) struct Queue {
    pub(crate) calls: Vec<Call>,
    pub(crate) share: Reservation,
    /// One was refused, so EXEC runs none.
    pub(crate) is_aborted: bool,
}

/// The keys of WATCH, each with the revision that it had.
pub(crate) struct Watched {
    pub(crate) keys: Vec<(Key, Option<Revision>)>,
    /// A WATCH was refused. The client may have sent its transaction already, which must not run unguarded.
    pub(crate) is_broken: bool,
    pub(crate) share: Reservation,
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
    pub(crate) metrics: &'a Metrics,
    pub(crate) socket: Socket,
    pub(crate) client: Arc<Client>,
    pub(crate) callers: CallerCache,
    pub(crate) queue: Option<Box<Queue>>,
    pub(crate) watched: Option<Box<Watched>>,
    pub(crate) subscriptions: Option<Box<Subscriptions>>,
    /// Since when the rest of a command is awaited.
    pub(crate) incomplete_since: Option<Instant>,
    /// It ends once its replies are sent.
    pub(crate) is_ending: bool,
}

impl Connection<'_> {
    /// The caller, as long as the connection's token is good.
    pub(crate) fn caller(&mut self) -> Result<Arc<Caller>, Failure> {
        Ok(Arc::clone(self.callers.caller(&self.node.service, self.client.token.as_deref())?))
    }

    /// Whether it has shown a token, or needs none. The token may have ended since.
    pub(crate) fn has_token(&self) -> bool {
        self.client.token.is_some() || !self.node.service.known_tokens().has_own()
    }

    /// Shows the client's settings to CLIENT LIST.
    pub(crate) fn register(&self) {
        self.node.clients.lock().insert(self.client.id, Arc::clone(&self.client));
    }

    /// Answers a command.
    pub(crate) async fn answer(&mut self, request: &Request<'_>, answer: Answer) -> io::Result<()> {
        let reply = answer.unwrap_or_else(Failure::into_reply);
        let error = if let Reply::Error(text) = &reply {
            text.split(|byte| *byte == b' ').next()
        } else {
            None
        };
        self.metrics.count(request.place, error.is_some(), 1);
        if error.is_some() {
            self.node.stats.errors.fetch_add(1, Ordering::Relaxed);
        }
        self.log(request, error);
        let takes_reply =
            self.client.replies == Replies::On || Arc::make_mut(&mut self.client).takes_reply();
        if takes_reply { self.socket.send(reply, self.client.version).await } else { Ok(()) }
    }

    /// Counts and logs commands of one name whose replies are in the socket's buffer already.
    pub(crate) fn answered(&self, requests: &[Request<'_>]) {
        requests
            .first()
            .into_iter()
            .for_each(|first| self.metrics.count(first.place, false, requests.len()));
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
            key = request.spec.filter(|spec| !matches!(spec.keys, Keys::None | Keys::Counted)).map(|_| tracing::field::debug(shown(request.word(1)))),
            error = error.map(|word| tracing::field::debug(shown(word))),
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
