//! Runs the tasks that only a cluster node needs, and handles the other nodes' messages.

use std::sync::Arc;

use bytes::Bytes;
use kvstore_service::{ForwardTopic, ForwardedRequest};
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

use crate::{
    lua,
    node::{
        event_flags::EventFlags,
        peer_message::{
            EVENT_FLAGS, FIND_SCRIPT, FLUSH_SCRIPTS, INTERRUPT_CLIENTS, INTERRUPT_CLIENTS_BY_AGE,
            LIST_CLIENTS, LOAD_SCRIPT, SUBSCRIBERS,
        },
        state::RespNode,
        subscriber_counts::AnnouncementOutcome,
    },
};

impl RespNode {
    pub(crate) async fn run_cluster_tasks(self: Arc<Self>, shutdown: CancellationToken) {
        let Some(counts) = &self.channels.cluster else { return };
        tokio::spawn(Arc::clone(&self).serve_followers(shutdown.clone()));

        let topic = ForwardTopic::RedisNode;
        let serve_peers = self
            .service
            .serve_forwarded(topic, &shutdown, |request| Arc::clone(&self).answer_peer(request));
        let has_redis_port = self.address.port() != 0;
        // Only `serve_peers` watches for the shutdown. When it ends, the other futures are dropped.
        tokio::select! {
            () = serve_peers => {}
            () = counts.announce(&self.service) => {}
            () = self.outage.run(&self.service, || self.wake_clients()), if has_redis_port => {}
        }
    }

    async fn answer_peer(self: Arc<Self>, request: ForwardedRequest) {
        let response = self.handle_peer_message(request.body).await;
        drop(request.response.send(response));
    }

    /// Returns the response, or `None` to decline the message. A message is one byte for its kind,
    /// followed by a payload. The response is empty if the sender needs no data.
    async fn handle_peer_message(&self, body: Bytes) -> Option<Bytes> {
        let kind = *body.first()?;
        let payload = body.slice(1..);

        match kind {
            SUBSCRIBERS => {
                // The peer announces its subscriber counts. An announcement may contain only
                // changes, which this node cannot always apply.
                let counts = self.channels.cluster.as_ref()?;
                let outcome = counts.receive(&payload, &self.shares.remote_subscriptions);
                if outcome != Ok(AnnouncementOutcome::Applied) {
                    // Any response that is not empty asks for a complete announcement.
                    return Some(Bytes::from_static(&[1]));
                }
            }
            LOAD_SCRIPT => self.load_script_of_peer(payload).await?,
            FIND_SCRIPT => {
                let sha = String::from_utf8(payload.into()).ok()?;
                return Some(self.scripts.lock().get(&sha)?.source.clone());
            }
            EVENT_FLAGS => *self.channels.event_flags.lock() = EventFlags::parse(&payload)?,
            FLUSH_SCRIPTS => self.scripts.lock().clear(),
            LIST_CLIENTS => {
                let filter = serde_json::from_slice(&payload).ok()?;
                return Some(self.list_clients(&filter).into());
            }
            INTERRUPT_CLIENTS | INTERRUPT_CLIENTS_BY_AGE => {
                let (filter, how) = serde_json::from_slice(&payload).ok()?;
                return Some(self.interrupt_clients(&filter, how).to_string().into());
            }
            _ => return None,
        }

        Some(Bytes::new())
    }

    /// Adds a script to the cache. Returns `None` if it cannot be compiled.
    async fn load_script_of_peer(&self, source: Bytes) -> Option<()> {
        let sha = lua::sha1_hex(&source);
        let cached = self.scripts.lock().get(&sha);
        let script = match cached {
            Some(script) => script,
            None => spawn_blocking(move || lua::compile(&source)).await.ok()?.ok()?,
        };

        self.scripts.lock().insert_loaded(&script);
        Some(())
    }
}
