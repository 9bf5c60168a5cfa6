//! Lets nodes on PostgreSQL, which cannot reach each other, exchange requests through the change feed.
//!
//! 1. A node with Redis clients opens its [`NodeInbox`], and then announces itself. Any node that sees
//!    the announcement can therefore rely on the inbox.
//! 2. The sender, which must be announced too, writes its [request](NodeMessageId).
//! 3. An inbox follows the feed only while another node is announced. The feed has the request, which
//!    the node replies with another write.
//! 4. The sender reads the replies from the feed. It stops waiting for a node that has lost its
//!    connection or no longer announces itself, because the clients of a crashed node are gone. If a node
//!    is alive but does not reply, the request fails, so a partial result is never taken for a complete
//!    one.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use kvstore_storage::{NodePresence, NodeRole, PresentNode, RejectionReason, StoreError};
use kvstore_structures::{
    NodeMessageId, NodeMessageKind, ServiceError, part_keys::EVENT_FLAGS_KEY,
};
use kvstore_types::{
    ChangeEvent, Consistency, Entry, FeedCursor, FeedQuery, Item, Mutation, Projection, WriteBatch,
};
use tokio::time::{Instant, sleep};

use crate::{
    Service,
    limits::{
        NODE_INBOX_INTERVAL, NODE_INBOX_WAIT, NODE_MESSAGES_MAX, NODE_REPLY_WAIT,
        NODE_RETRY_INTERVAL,
    },
};

/// A request or a reply of another node.
pub struct NodeMessage {
    id: NodeMessageId,
    entry: Entry,
}

impl NodeMessage {
    #[must_use]
    pub fn body(&self) -> Bytes {
        self.entry.value.clone().unwrap_or_default()
    }
}

impl Service {
    /// Returns the other nodes on the same database that have Redis clients.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn nodes_with_clients(&self) -> Result<Vec<PresentNode>, StoreError> {
        let Some(presence) = self.store.node_presence() else { return Ok(Vec::new()) };
        presence.other_nodes(NodeRole::RedisClients).await
    }

    /// Sends a request, and returns the replies of those `nodes` that have not crashed or left.
    ///
    /// # Errors
    /// Fails if the store fails, or if a running node does not reply in time.
    pub async fn ask_nodes(
        &self,
        mut nodes: Vec<u64>,
        body: Bytes,
    ) -> Result<Vec<Bytes>, ServiceError> {
        let request = getrandom::u64().map_err(|error| StoreError::Read(error.to_string()))?;
        let deadline = Instant::now() + self.limits().time.queue_wait;
        let mut cursor = retry_until(deadline, || self.store.changes_end()).await?;
        self.send_to_nodes(NodeMessageKind::Request, request, body).await?;

        let mut next_check = Instant::now() + NODE_REPLY_WAIT;
        let mut replies = Vec::new();
        while !nodes.is_empty() {
            if Instant::now() >= deadline {
                let cause = "another node on the database has not replied";
                return Err(RejectionReason::ReadTimeout.caused_by(cause).into());
            }

            // A node replies before it leaves, so the feed is read once more after the announcements.
            let mut running = None;
            if Instant::now() >= next_check {
                running = Some(retry_until(deadline, || self.running_nodes()).await?);
                next_check = Instant::now() + NODE_REPLY_WAIT / 4;
            }

            let wait = match running {
                Some(_) => Duration::ZERO,
                None => next_check.saturating_duration_since(Instant::now()),
            };
            let messages;
            (messages, cursor) =
                retry_until(deadline, || self.receive(NodeMessageKind::Reply, cursor, wait))
                    .await?;
            for reply in messages {
                if reply.id.request == request && nodes.contains(&reply.id.sender) {
                    nodes.retain(|node| *node != reply.id.sender);
                    replies.push(reply.body());
                }
            }
            if let Some(running) = running {
                nodes.retain(|node| running.contains(node));
            }
        }
        Ok(replies)
    }

    async fn running_nodes(&self) -> Result<Vec<u64>, StoreError> {
        let mut nodes = self.nodes_with_clients().await?;
        nodes
            .retain(|node| !node.is_disconnected && node.silence < self.limits().time.node_silence);
        Ok(nodes.iter().filter_map(|node| node.id).collect())
    }

    /// Returns an inbox for the requests that are sent after this call.
    pub async fn open_inbox(&self) -> NodeInbox<'_> {
        // Without a cursor, the inbox begins as soon as the feed is available.
        NodeInbox { service: self, cursor: self.store.changes_end().await.ok(), is_active: false }
    }

    /// Sends the reply to a request.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn reply_to_node(
        &self,
        request: &NodeMessage,
        body: Bytes,
    ) -> Result<(), StoreError> {
        self.send_to_nodes(NodeMessageKind::Reply, request.id.request, body).await
    }

    /// Keeps the value of `notify-keyspace-events` for the nodes that have no clients, and therefore
    /// get no requests.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn store_event_flags(&self, flags: Bytes) -> Result<(), ServiceError> {
        let mutation = Mutation::Put { value: flags.into(), ttl: None };
        let item = Item { key: EVENT_FLAGS_KEY.clone(), mutation, condition: None };
        self.store.write(Arc::new(WriteBatch::one(item, None))).await?;
        Ok(())
    }

    /// Reads the entry of [`Self::store_event_flags`].
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn stored_event_flags(&self) -> Result<Option<Entry>, StoreError> {
        self.store.read(&EVENT_FLAGS_KEY, Projection::Full, Consistency::Linearizable).await
    }

    fn own_node_id(&self) -> u64 {
        self.store.node_presence().map_or(0, NodePresence::own_id)
    }

    async fn send_to_nodes(
        &self,
        kind: NodeMessageKind,
        request: u64,
        body: Bytes,
    ) -> Result<(), StoreError> {
        let item = NodeMessageId { sender: self.own_node_id(), request }.to_item(kind, body);
        let batch = Arc::new(WriteBatch::one(item, None));
        let deadline = Instant::now() + self.limits().time.queue_wait;
        retry_until(deadline, || self.store.write(Arc::clone(&batch))).await.map(drop)
    }

    /// Returns the other nodes' messages on the next page of the feed, and the cursor after it.
    async fn receive(
        &self,
        kind: NodeMessageKind,
        cursor: FeedCursor,
        wait: Duration,
    ) -> Result<(Vec<NodeMessage>, FeedCursor), StoreError> {
        let query = FeedQuery {
            after: cursor,
            prefix: kind.key_prefix().into(),
            limit: NODE_MESSAGES_MAX,
            projection: Projection::Full,
        };
        let page = self.store.read_changes(query, wait).await?.value;

        let mut messages = Vec::new();
        for event in page.events {
            if let ChangeEvent::Put(entry) = event
                && let Some(id) = NodeMessageId::parse(kind, &entry.key)
                && id.sender != self.own_node_id()
            {
                messages.push(NodeMessage { id, entry });
            }
        }
        Ok((messages, page.next))
    }
}

/// Outlasts a short outage, such as the reconnection of the feed after a restart of the database.
async fn retry_until<T, F: Future<Output = Result<T, StoreError>>>(
    deadline: Instant,
    attempt: impl Fn() -> F,
) -> Result<T, StoreError> {
    loop {
        match attempt().await {
            Err(error) if error.is_retryable() && Instant::now() < deadline => {
                sleep(NODE_RETRY_INTERVAL).await;
            }
            result => return result,
        }
    }
}

/// The position from which a node reads the requests of the others.
pub struct NodeInbox<'a> {
    service: &'a Service,
    cursor: Option<FeedCursor>,
    /// Whether the last page had requests, which shows that there is another node.
    is_active: bool,
}

impl NodeInbox<'_> {
    /// Waits for at least one request. The store reports its outages, so this only outlasts them.
    pub async fn next(&mut self) -> Vec<NodeMessage> {
        loop {
            match self.read().await {
                Ok(requests) if !requests.is_empty() => return requests,
                Ok(_) => {}
                Err(error) => {
                    if matches!(error, StoreError::Purged | StoreError::NotSupported(_)) {
                        self.cursor = None;
                    }
                    sleep(NODE_INBOX_INTERVAL).await;
                }
            }
        }
    }

    async fn read(&mut self) -> Result<Vec<NodeMessage>, StoreError> {
        let service = self.service;
        service.store.check_change_feed()?;

        if !std::mem::take(&mut self.is_active) {
            // A sender stays announced while it waits. Without one, no earlier request matters.
            let end = service.store.changes_end().await?;
            if service.nodes_with_clients().await?.is_empty() {
                self.cursor = Some(end);
                sleep(NODE_INBOX_INTERVAL).await;
                return Ok(Vec::new());
            }
            self.cursor.get_or_insert(end);
        }

        let Some(cursor) = self.cursor else { return Ok(Vec::new()) };
        let (mut requests, next) =
            service.receive(NodeMessageKind::Request, cursor, NODE_INBOX_WAIT).await?;
        self.cursor = Some(next);
        self.is_active = !requests.is_empty();

        // After a pause of this node, a request that its sender has given up must not kill later clients.
        let lifetime = service.limits().time.queue_wait.as_secs();
        let now = service.store_clock();
        requests.retain(|request| request.entry.header.updated_at.plus_seconds(lifetime) >= now);
        Ok(requests)
    }
}
