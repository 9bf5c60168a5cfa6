//! Handles the messages of other nodes, which arrive over a cluster's connections or through a
//! PostgreSQL database.

use std::{future::pending, sync::Arc};

use bytes::Bytes;
use futures_util::future::join_all;
use kvstore_service::{ForwardTopic, ForwardedRequest, NodeInbox};
use kvstore_types::Revision;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

use crate::{
    lua,
    node::{
        event_flags::EventFlags,
        peer_message::{
            COUNT_SUBSCRIBERS, EVENT_FLAGS, FIND_SCRIPT, FLUSH_SCRIPTS, INTERRUPT_CLIENTS,
            INTERRUPT_CLIENTS_BY_AGE, LIST_CLIENTS, LOAD_SCRIPT, SUBSCRIBERS,
        },
        state::RespNode,
        subscriber_counts::AnnouncementOutcome,
        subscriber_queries::answer_query,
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

    /// Announces a node on PostgreSQL and replies to the others' requests, whenever it has clients.
    pub(crate) async fn serve_database_peers<Never>(&self) -> Never {
        if self.service.node_presence().is_none() {
            return pending().await;
        }

        // As in a cluster, a setting applies only to the nodes that were running.
        let stored = self.service.stored_event_flags().await.ok().flatten();
        let mut flags_revision = stored.map(|entry| entry.header.revision);
        loop {
            self.presence.needed().await;
            let inbox = self.service.open_inbox().await;
            tokio::select! {
                () = self.presence.announce(self, self.adopt_stored_flags(&mut flags_revision)) => {}
                never = self.answer_inbox(inbox) => never,
            }
        }
    }

    /// Applies a change of `notify-keyspace-events` that this node has missed while it had no clients.
    async fn adopt_stored_flags(&self, known: &mut Option<Revision>) {
        let Ok(Some(entry)) = self.service.stored_event_flags().await else { return };

        let is_new = known.replace(entry.header.revision) != Some(entry.header.revision);
        if is_new && let Some(flags) = entry.value.as_deref().and_then(EventFlags::parse) {
            self.channels.set_event_flags(&self.service, flags).await;
        }
    }

    async fn answer_inbox<Never>(&self, mut inbox: NodeInbox<'_>) -> Never {
        loop {
            let requests = inbox.next().await;
            // A request can kill the last connection, and the node must reply before it leaves.
            let _presence = self.presence.hold(self).await;

            join_all(requests.iter().map(|request| async {
                let reply = self.handle_peer_message(request.body()).await.unwrap_or_default();
                // If this fails, the sender reports that the node has not replied.
                let _ = self.service.reply_to_node(request, reply).await;
            }))
            .await;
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
            COUNT_SUBSCRIBERS => return answer_query(&self.channels, &payload).ok(),
            EVENT_FLAGS => {
                self.channels.set_event_flags(&self.service, EventFlags::parse(&payload)?).await;
            }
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
