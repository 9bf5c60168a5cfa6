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
            EVENT_FLAGS, FIND_SCRIPT, FLUSH_SCRIPTS, INTERRUPT_CLIENTS, LIST_CLIENTS, LOAD_SCRIPT,
            SUBSCRIBERS,
        },
        state::RespNode,
    },
};

impl RespNode {
    pub(crate) async fn run_cluster_tasks(self: Arc<Self>, shutdown: CancellationToken) {
        let Some(counts) = &self.channels.cluster else { return };
        tokio::spawn(Arc::clone(&self).serve_followers(shutdown.clone()));
        let respond = |ForwardedRequest { body, response, .. }| {
            let node = Arc::clone(&self);
            async move { drop(response.send(node.handle_peer_message(body).await)) }
        };
        tokio::select! {
            () = self.service.serve_forwarded(ForwardTopic::RedisNode, &shutdown, respond) => {}
            () = counts.announce(&self.service) => {}
            () = self.outage.run(&self.service, || self.wake_clients()), if self.address.port() != 0 => {}
        }
    }

    async fn handle_peer_message(&self, body: Bytes) -> Option<Bytes> {
        let (kind, payload) = (*body.first()?, body.slice(1..));
        match kind {
            SUBSCRIBERS => {
                let counts = self.channels.cluster.as_ref()?;
                if counts.receive(&payload, &self.shares.remote_subscriptions) != Ok(true) {
                    return Some(Bytes::from_static(&[1]));
                }
            }
            LOAD_SCRIPT => {
                let sha = lua::sha1_hex(&payload);
                let cached = self.scripts.lock().get(&sha);
                let script = match cached {
                    Some(script) => script,
                    None => spawn_blocking(move || lua::compile(&payload)).await.ok()?.ok()?,
                };
                self.scripts.lock().insert_loaded(&script);
            }
            FIND_SCRIPT => {
                let sha = String::from_utf8(payload.into()).ok()?;
                return Some(self.scripts.lock().get(&sha)?.source.clone());
            }
            EVENT_FLAGS => *self.channels.event_flags.lock() = EventFlags::parse(&payload)?,
            FLUSH_SCRIPTS => self.scripts.lock().clear(),
            LIST_CLIENTS => {
                return Some(self.list_clients(&serde_json::from_slice(&payload).ok()?).into());
            }
            INTERRUPT_CLIENTS => {
                let (filter, how) = serde_json::from_slice(&payload).ok()?;
                return Some(self.interrupt_clients(&filter, how).to_string().into());
            }
            _ => return None,
        }

        Some(Bytes::new())
    }
}
