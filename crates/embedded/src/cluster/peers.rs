//! The other nodes, as this one calls them: a link for each purpose, made when it is needed.

use std::{collections::HashMap, io, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::{
    handshake::{self, Secret},
    link::{BoxStream, CallError, Frame, Link},
};

/// Connects to the node at a URL.
pub type Connect = Arc<dyn Fn(String) -> BoxFuture<'static, io::Result<BoxStream>> + Send + Sync>;

const CONNECT_MAX: Duration = Duration::from_secs(1);

/// What a link is for. A large body on one holds up nothing on another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Purpose {
    /// Votes, heartbeats and questions.
    Control,
    Entries,
    Snapshots,
    /// Writes of clients.
    Writes,
}

/// A link that is made once it is needed, and anew once it has ended.
type Slot = Arc<tokio::sync::Mutex<Option<Arc<(u64, Link)>>>>;

pub(crate) struct Peers {
    /// This node.
    id: u64,
    secret: Secret,
    connect: Connect,
    links: Mutex<HashMap<(String, Purpose), Slot>>,
}

impl Peers {
    pub(crate) fn new(id: u64, secret: Secret, connect: Connect) -> Self {
        Self { id, secret, connect, links: Mutex::default() }
    }

    /// Calls the node at a URL, whichever it is.
    pub(crate) async fn ask(&self, url: &str, purpose: Purpose, kind: u8, body: Bytes) -> Result<(u64, Frame), CallError> {
        let link = self.link(url, purpose).await?;
        Ok((link.0, link.1.call(kind, body).await?))
    }

    /// Calls a node at its URL. Another one that is there now is not asked.
    pub(crate) async fn call(&self, id: u64, url: &str, purpose: Purpose, kind: u8, body: Bytes) -> Result<Frame, CallError> {
        let link = self.link(url, purpose).await?;
        if link.0 != id {
            return Err(CallError::NotSent(format!("at {url} is the node {:016x}, and not {id:016x}", link.0)));
        }
        link.1.call(kind, body).await
    }

    async fn link(&self, url: &str, purpose: Purpose) -> Result<Arc<(u64, Link)>, CallError> {
        let slot = Arc::clone(self.links.lock().entry((url.to_owned(), purpose)).or_default());
        let mut slot = slot.lock().await;
        if let Some(link) = slot.as_ref().filter(|link| !link.1.has_ended()) {
            return Ok(Arc::clone(link));
        }
        *slot = None;
        let connect = async {
            let mut stream = (self.connect)(url.to_owned()).await?;
            let id = handshake::call(&mut stream, self.id, &self.secret).await?;
            Ok((id, Link::start(stream)))
        };
        let connected = timeout(CONNECT_MAX, connect).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let link = Arc::new(connected.map_err(|error: io::Error| CallError::NotSent(error.to_string()))?);
        *slot = Some(Arc::clone(&link));
        Ok(link)
    }
}
