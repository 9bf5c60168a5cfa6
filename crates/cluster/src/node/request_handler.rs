//! Handles requests from other cluster nodes.
//!
//! Before a Raft message reaches Raft, the [divergence checks](crate::membership::divergence) look
//! for lost or conflicting data:
//!
//! - `check_log_end` detects a rollback. It fails if this node's log ends before `known_end`,
//!   an entry that the sender knows this node once had on disk.
//! - `check_leader` fails if the leader lacks this node's last committed entry.
//! - `check_entries` rejects entries that would overwrite committed ones.
//! - `check_candidate` rejects a candidate that lacks committed entries.
//!
//! The first two checks also raise the [divergence alarm](crate::role::exclusion), after which this
//! node rejects requests until an operator repairs it.

use std::{fmt::Display, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use kvstore_embedded::replication::Replica;
use kvstore_storage::{Reservation, long_work};
use kvstore_types::{DecodeError, encoding::Writer as _};
use openraft::raft::AppendEntriesRequest;
use tokio::{task::block_in_place, time::Instant};

use super::LocalMember;
use crate::{
    membership::changes::codec::decode_change,
    raft_types::{
        LogId, Types,
        codec::{encoded, put_vote},
    },
    transport::{
        batch_codec::{decode_batch, decode_restore, encode_write_reply},
        messages::{
            self, APPEND, CHANGE_MEMBERS, FORWARD, HAS_ENTRY, NODE_STATUS, PRE_VOTE, READ_INDEX,
            RESTORE, REVOKE, SNAPSHOT_CHUNK, SNAPSHOT_END, SNAPSHOT_OFFER, TRACKED,
            TRANSFER_LEADER, TrackedRequest, VOTE, WRITE,
        },
        peer_connection::PeerRequestHandler,
    },
};

/// How long a forwarded write waits for a memory reservation. After that it is accepted without
/// one, because the forwarding node has already waited and has the write in memory too.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(1);
const MEMORY_RETRY_INTERVAL: Duration = Duration::from_millis(5);

#[async_trait]
impl<E: Replica> PeerRequestHandler for LocalMember<E> {
    async fn handle(&self, kind: u8, body: Bytes) -> Result<Bytes, String> {
        // A `TRACKED` message wraps another request and adds an ID, under which the leader logs
        // that request's receipt.
        let (kind, body, id) = if kind == TRACKED {
            let TrackedRequest { kind, body, id } =
                messages::decode_tracked(body).map_err(malformed_request)?;
            (kind, body, Some(id))
        } else {
            (kind, body, None)
        };

        match kind {
            WRITE => {
                let (batch, class) = decode_batch(&body).map_err(malformed_request)?;
                let answer = self.writes.leader_writes.write_forwarded(batch, class, id).await;
                Ok(encode_write_reply(&answer, self.resources.engine.applied().number))
            }
            RESTORE => {
                let batch = decode_restore(&body).map_err(malformed_request)?;
                let answer = self.writes.leader_writes.restore_locally(Arc::new(batch)).await;
                Ok(encode_write_reply(&answer, self.resources.engine.applied().number))
            }
            FORWARD.. => {
                Ok(self.writes.service_recipient.handle_forwarded_request(kind, body, id).await)
            }
            // The sender's tracked requests up to `last` are rejected from now on. The reply is a
            // number of log entries that contain all receipts of those requests.
            REVOKE => {
                let last = messages::decode_forward_id(&body).map_err(malformed_request)?;
                Ok(encode_entry_count(self.writes.leader_writes.revoke(last).await))
            }
            READ_INDEX => Ok(encode_entry_count(self.read_barrier.read_index().await)),
            CHANGE_MEMBERS => {
                let change = decode_change(&body).map_err(malformed_request)?;
                self.membership.changes.change_members_as_leader(&change).await?;
                Ok(Bytes::new())
            }
            HAS_ENTRY => self
                .membership
                .fork_check
                .handle_entry_check(&body)
                .await
                .map_err(malformed_request),
            NODE_STATUS => Ok(self.node_status().encode()),
            // All other kinds are Raft messages, in which a diverged node must not take part.
            _ if self.lifecycle.exclusion().has_diverged() => {
                Err("the node has diverged from its cluster".into())
            }
            _ => self.handle_raft_request(kind, body).await,
        }
    }

    /// Only forwarded writes and requests wait for memory. Raft messages never do, because the
    /// memory may be held by writes that are waiting for those messages.
    async fn reserve_memory(&self, kind: u8, bytes: u64) -> Option<Reservation> {
        if !messages::is_forwarded(kind) {
            return None;
        }

        let deadline = Instant::now() + MEMORY_WAIT_MAX;
        while Instant::now() < deadline {
            if let Some(reservation) = self.resources.budget.reserve(bytes) {
                return Some(reservation);
            }
            tokio::time::sleep(MEMORY_RETRY_INTERVAL).await;
        }
        None
    }
}

impl<E: Replica> LocalMember<E> {
    async fn handle_raft_request(&self, kind: u8, body: Bytes) -> Result<Bytes, String> {
        let inbox = &self.resources.snapshots.inbox;
        match kind {
            APPEND => {
                let (request, known_end) = decode_append(&body).map_err(malformed_request)?;

                self.membership.rollback_checks.check_log_end(known_end)?;
                self.membership.fork_check.check_leader(request.vote).await?;
                self.membership.rollback_checks.check_entries(&request)?;

                let reply = self.resources.receiver.append(request).await?;
                Ok(messages::encode_append_reply(&reply))
            }
            VOTE | PRE_VOTE => self.handle_vote(kind, &body).await,
            TRANSFER_LEADER => {
                let request = messages::decode_transfer(&body).map_err(malformed_request)?;
                let reply = self
                    .resources
                    .raft
                    .handle_transfer_leader(request)
                    .await
                    .map_err(error_text)?;
                reply.map_err(error_text)?;
                Ok(Bytes::new())
            }
            SNAPSHOT_OFFER => {
                block_in_place(|| inbox.handle_offer(&body)).map_err(error_text)?;
                Ok(Bytes::new())
            }
            SNAPSHOT_CHUNK => {
                block_in_place(|| inbox.write_chunk(&body)).map_err(error_text)?;
                Ok(Bytes::new())
            }
            SNAPSHOT_END => {
                let (vote, snapshot) =
                    self.resources.snapshots.finish(&body).await.map_err(error_text)?;
                self.membership.fork_check.check_leader(vote).await?;
                let own_vote = self.resources.receiver.install(vote, snapshot).await?;
                Ok(encoded(|out| put_vote(out, Some(&own_vote))))
            }
            other => Err(format!("this version does not support requests of type {other}")),
        }
    }

    /// Handles a request of the kind `VOTE` or `PRE_VOTE`.
    async fn handle_vote(&self, kind: u8, body: &[u8]) -> Result<Bytes, String> {
        let own_vote = self.resources.log.raft_log.vote();
        let (request, known_end) =
            messages::decode_vote(body, own_vote).map_err(malformed_request)?;

        // Skip the rollback check for a pre-vote while this node is serving. After a fork (see
        // `divergence/mod.rs`), a node with the old history may return and send a log end that this
        // node never reached. The check would then raise the divergence alarm here and stop a
        // working node. Instead, the returning node raises the alarm on itself.
        if kind == VOTE || !self.health.availability.is_ready() {
            self.membership.rollback_checks.check_log_end(known_end)?;
        }
        self.membership.rollback_checks.check_candidate(&request)?;

        let reply = if kind == VOTE {
            self.resources.raft.vote(request).await
        } else {
            self.resources.raft.pre_vote(request).await
        };
        Ok(messages::encode_vote_reply(&reply.map_err(error_text)?))
    }
}

/// Decodes an append request, without blocking other tasks if the request is large.
fn decode_append(
    body: &Bytes,
) -> Result<(AppendEntriesRequest<Types>, Option<LogId>), DecodeError> {
    if body.len() >= long_work::BYTES_MIN {
        // `long_work::run` is not used, because it admits only a few tasks at a time. Clients can
        // occupy all of those slots, and Raft must not wait for them.
        block_in_place(|| messages::decode_append(body))
    } else {
        messages::decode_append(body)
    }
}

/// Encodes a reply that is either a number of entries or empty.
fn encode_entry_count(count: Option<u64>) -> Bytes {
    match count {
        Some(count) => encoded(|out| out.put_varint(count)),
        None => Bytes::new(),
    }
}

fn malformed_request(error: DecodeError) -> String {
    format!("the request is malformed: {error}")
}

fn error_text(error: impl Display) -> String {
    error.to_string()
}
