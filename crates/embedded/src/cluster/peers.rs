//! The connection pool towards the other nodes: a link for each purpose, dialled on demand. A call may also use a link that the other node
//! dialled, so two nodes talk as long as either can connect to the other.

use std::{
    collections::HashMap,
    io,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::{
    codec::put_log_id,
    handshake::{self, Secrets},
    introduction::Introduction,
    link::{BoxStream, CallError, Endpoint, Frame, Link, Side},
    messages::{self, FIRST_VERSION, WHO},
    raft_types::LogId,
};
use crate::mutant;

/// Connects to the node at a URL.
pub type Connect = Arc<dyn Fn(String) -> BoxFuture<'static, io::Result<BoxStream>> + Send + Sync>;

const CONNECT_MAX: Duration = Duration::from_secs(1);
const WARN_EVERY: Duration = Duration::from_secs(60);

/// What a link is for. A large body on one holds up nothing on another. The numbers go over the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Purpose {
    /// Votes, heartbeats and questions.
    Control = 0,
    Entries = 1,
    Snapshots = 2,
    /// Writes of clients.
    Writes = 3,
}

/// A dialled link. The lock is held while it is dialled.
type Slot = Arc<tokio::sync::Mutex<Option<Arc<Link>>>>;

#[derive(Default)]
struct Peer {
    /// Its version of the messages, once it has introduced itself.
    version: Option<u32>,
    /// Where it answered last. Raft keeps the address that it had when a leadership began.
    address: Option<String>,
    /// Why it can't be dialled at its address in the membership.
    dial_error: Option<String>,
    /// The links that it dialled.
    accepted: Vec<Weak<Link>>,
    /// When a request for its vote began that has had no answer.
    unanswered_vote: Option<Instant>,
}

pub(crate) struct Peers {
    /// This node.
    id: u64,
    secrets: Secrets,
    connect: Connect,
    pub(super) endpoint: Arc<Endpoint>,
    dialled: Mutex<HashMap<(String, Purpose), Slot>>,
    known: Mutex<HashMap<u64, Peer>>,
    last_warning: Mutex<Option<Instant>>,
}

impl Peers {
    pub(crate) fn new(id: u64, secrets: Secrets, connect: Connect) -> Self {
        let (dialled, known, last_warning) = Default::default();
        Self { id, secrets, connect, endpoint: Arc::default(), dialled, known, last_warning }
    }

    /// The version of the messages that a node reads (`messages.rs`); the first one until it has introduced itself.
    pub(crate) fn version(&self, id: u64) -> u32 {
        self.known.lock().get(&id).and_then(|peer| peer.version).unwrap_or(FIRST_VERSION)
    }

    /// Calls a node, unless its version lacks the message. Another node that has its URL now is not called.
    pub(crate) async fn call(&self, id: u64, url: &str, purpose: Purpose, kind: u8, body: Bytes) -> Result<Frame, CallError> {
        if self.version(id) < messages::version_of(kind) {
            return Err(CallError::NotSent("it has an older version".into()));
        }
        self.route(id, url, purpose).await?.call(kind, body).await
    }

    /// The introduction of the node at a URL, whichever it is.
    pub(super) async fn identify(&self, url: &str) -> Result<Introduction, String> {
        self.introduce(self.dial(url, Purpose::Control).await, None).await.map_err(|error| format!("{url}: {error}"))
    }

    /// The introduction of a member. It learns the last entry that it is known to have had on disk.
    pub(super) async fn poll(&self, id: u64, url: &str, durable: Option<LogId>) -> Result<Introduction, String> {
        self.introduce(self.route(id, url, Purpose::Control).await, durable).await
    }

    /// The introduction of another node that was found at a member's URL.
    pub(super) async fn stranger(&self, id: u64, url: &str) -> Option<Introduction> {
        let link = self.open_link(url, Purpose::Control).filter(|link| link.peer != id)?;
        self.introduce(Ok(link), None).await.ok()
    }

    async fn introduce(&self, link: Result<Arc<Link>, CallError>, durable: Option<LogId>) -> Result<Introduction, String> {
        let mut body = Vec::new();
        put_log_id(&mut body, durable.as_ref());
        let answer = link.map_err(|error| error.to_string())?.call(WHO, body.into()).await.map_err(|error| error.to_string())?;
        let introduction = Introduction::decode(&answer.body).map_err(|error| error.to_string())?;
        self.known.lock().entry(introduction.id).or_default().version = Some(introduction.version);
        Ok(introduction)
    }

    /// Finds out whether a member can be dialled at its URL, and else looks for it at `other_urls`.
    pub(super) async fn locate(&self, id: u64, url: &str, other_urls: &[String]) {
        let dial_error = self.dial_node(id, url, Purpose::Control).await.err();
        let mut address = url;
        if dial_error.is_some() && !mutant::is("ignores-new-addresses") {
            let found = join_all(other_urls.iter().map(async |url| self.dial_node(id, url, Purpose::Control).await.ok().map(|_| url)));
            address = found.await.into_iter().flatten().next().map_or(url, String::as_str);
        }
        let mut known = self.known.lock();
        let peer = known.entry(id).or_default();
        peer.address = Some(address.to_owned());
        peer.dial_error = dial_error.map(|error| if let CallError::NotSent(cause) = error { cause } else { error.to_string() });
    }

    /// Why a member can't be dialled at its URL, if the last try failed.
    pub(super) fn dial_error(&self, id: u64) -> Option<String> {
        self.known.lock().get(&id)?.dial_error.clone()
    }

    /// Opens a link of each purpose to a member that can't dial this node.
    pub(super) async fn offer_links(&self, id: u64, url: &str) {
        let url = self.address(id, url);
        join_all([Purpose::Entries, Purpose::Snapshots, Purpose::Writes].map(|purpose| self.dial(&url, purpose))).await;
    }

    /// Notes that a request for a node's vote begins, or with `None` that it has ended in time.
    pub(super) fn note_vote(&self, id: u64, begun: Option<Instant>) {
        self.known.lock().entry(id).or_default().unanswered_vote = begun;
    }

    /// When the last request for a node's vote began, if it had no answer in time.
    pub(super) fn unanswered_vote(&self, id: u64) -> Option<Instant> {
        self.known.lock().get(&id)?.unanswered_vote
    }

    /// Serves a connection that another node dialled, until it ends.
    pub(super) async fn accept(&self, mut stream: BoxStream) {
        match handshake::answer(&mut stream, self.id, &self.secrets).await {
            Ok(id) => {
                let link = Arc::new(Link::start(stream, id, Side::Accepted, Arc::clone(&self.endpoint)));
                self.register(&link);
                link.ended().await;
            }
            // The caller gave up, and logs why.
            Err(error) if error.kind() != io::ErrorKind::PermissionDenied => {}
            // It tries again and again.
            Err(error) if self.last_warning.lock().is_none_or(|last| last.elapsed() > WARN_EVERY) => {
                *self.last_warning.lock() = Some(Instant::now());
                tracing::warn!(%error, "a connection that another node began was refused");
            }
            Err(_) => {}
        }
    }

    fn register(&self, link: &Arc<Link>) {
        let mut known = self.known.lock();
        let accepted = &mut known.entry(link.peer).or_default().accepted;
        accepted.retain(|link| link.strong_count() > 0);
        accepted.push(Arc::downgrade(link));
    }

    /// An open link of the purpose in either direction, else a new one. To a node that can't be dialled, its control link carries everything.
    async fn route(&self, id: u64, url: &str, purpose: Purpose) -> Result<Arc<Link>, CallError> {
        let url = self.address(id, url);
        let fallback = || self.accepted(id, Purpose::Control);
        let open = self.open_link(&url, purpose).filter(|link| link.peer == id).or_else(|| self.accepted(id, purpose));
        match open.or_else(|| self.dial_error(id).and_then(|_| fallback())) {
            Some(link) => Ok(link),
            None => self.dial_node(id, &url, purpose).await.or_else(|error| fallback().ok_or(error)),
        }
    }

    fn open_link(&self, url: &str, purpose: Purpose) -> Option<Arc<Link>> {
        self.slot(url, purpose).try_lock().ok()?.clone().filter(|link| !link.has_ended())
    }

    fn accepted(&self, id: u64, purpose: Purpose) -> Option<Arc<Link>> {
        let known = self.known.lock();
        let mut links = known.get(&id)?.accepted.iter().rev().filter_map(Weak::upgrade);
        links.find(|link| link.offered_for() == Some(purpose as u8) && !link.has_ended() && !mutant::is("ignores-new-addresses"))
    }

    fn address(&self, id: u64, url: &str) -> String {
        self.known.lock().get(&id).and_then(|peer| peer.address.clone()).unwrap_or_else(|| url.to_owned())
    }

    fn slot(&self, url: &str, purpose: Purpose) -> Slot {
        Arc::clone(self.dialled.lock().entry((url.to_owned(), purpose)).or_default())
    }

    async fn dial_node(&self, id: u64, url: &str, purpose: Purpose) -> Result<Arc<Link>, CallError> {
        let link = self.dial(url, purpose).await?;
        if link.peer == id { Ok(link) } else { Err(CallError::NotSent(format!("another node, {:016x}, is at {url}", link.peer))) }
    }

    async fn dial(&self, url: &str, purpose: Purpose) -> Result<Arc<Link>, CallError> {
        let slot = self.slot(url, purpose);
        let mut slot = slot.lock().await;
        if let Some(link) = slot.as_ref().filter(|link| !link.has_ended()) {
            return Ok(Arc::clone(link));
        }
        *slot = None;
        let connect = async {
            let mut stream = (self.connect)(url.to_owned()).await?;
            let id = handshake::call(&mut stream, self.id, &self.secrets).await?;
            Ok(Link::start(stream, id, Side::Dialled { purpose: purpose as u8 }, Arc::clone(&self.endpoint)))
        };
        let connected = timeout(CONNECT_MAX, connect).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let link = Arc::new(connected.map_err(|error: io::Error| CallError::NotSent(error.to_string()))?);
        *slot = Some(Arc::clone(&link));
        Ok(link)
    }
}
