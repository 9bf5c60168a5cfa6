//! Handles requests from other cluster nodes.

use std::{fmt::Display, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use kvstore_embedded::replication::Replica;
use kvstore_storage::{Reservation, long_work};
use kvstore_types::{DecodeError, encoding::Writer as _};
use tokio::time::Instant;

use super::{
    batch_codec::{decode_batch, decode_restore, encode_write_reply},
    messages::{
        self, APPEND, CHANGE_MEMBERS, FORWARD, HAS_ENTRY, NODE_STATUS, PRE_VOTE, READ_INDEX,
        REQUEST_LEADERSHIP_TRANSFER, RESTORE, REVOKE, SNAPSHOT_CHUNK, SNAPSHOT_END, SNAPSHOT_OFFER,
        TIMED_WRITE, TRACKED, TRANSFER_LEADER, VOTE, WRITE,
    },
    peer_connection::PeerRequestHandler,
};
use crate::{
    member::LocalMember,
    membership::changes::decode_change,
    raft::codec::{encoded, put_vote},
};

/// How long a forwarded write waits for a memory reservation. After that it is accepted without
/// one, because the forwarding node has already waited and has the write in memory too.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(1);
const MEMORY_RETRY_INTERVAL: Duration = Duration::from_millis(5);

#[async_trait]
impl<E: Replica> PeerRequestHandler for LocalMember<E> {
    async fn handle(&self, kind: u8, body: Bytes) -> Result<Bytes, String> {
        let (kind, body, id) = if kind == TRACKED {
            let (kind, body, id) = messages::decode_tracked(body).map_err(malformed_request)?;
            (kind, body, Some(id))
        } else {
            (kind, body, None)
        };

        match kind {
            WRITE | TIMED_WRITE => {
                let (batch, class) = decode_batch(&body).map_err(malformed_request)?;
                let answer = self.write_forwarded(batch, class, id).await;
                Ok(encode_write_reply(&answer, self.engine.applied().number))
            }
            RESTORE => {
                let answer = self
                    .restore_locally(Arc::new(decode_restore(&body).map_err(malformed_request)?))
                    .await;
                Ok(encode_write_reply(&answer, self.engine.applied().number))
            }
            FORWARD.. => Ok(self.handle_forwarded_request(kind, body, id).await),
            REVOKE => Ok(self
                .revoke(messages::decode_forward_id(&body).map_err(malformed_request)?)
                .await
                .map_or_else(Bytes::new, |applied| encoded(|out| out.put_varint(applied)))),
            READ_INDEX => Ok(self
                .read_index()
                .await
                .map_or_else(Bytes::new, |committed| encoded(|out| out.put_varint(committed)))),
            CHANGE_MEMBERS | REQUEST_LEADERSHIP_TRANSFER => self
                .change_members_as_leader(&decode_change(&body).map_err(malformed_request)?)
                .await
                .map(|()| Bytes::new()),
            HAS_ENTRY => self.handle_entry_check(&body).await.map_err(malformed_request),
            NODE_STATUS => Ok(self.node_status().encode()),
            _ if self.exclusion.has_diverged() => {
                Err("the node has diverged from its cluster".into())
            }
            _ => self.handle_raft_request(kind, body).await,
        }
    }

    /// Only forwarded writes and requests wait for memory. Raft messages never do, because the
    /// memory may be held by writes that are waiting for those messages.
    async fn reserve_memory(&self, kind: u8, bytes: u64) -> Option<Reservation> {
        let deadline = Instant::now() + MEMORY_WAIT_MAX;
        while messages::is_forwarded(kind) && Instant::now() < deadline {
            if let Some(reservation) = self.budget.reserve(bytes) {
                return Some(reservation);
            }
            tokio::time::sleep(MEMORY_RETRY_INTERVAL).await;
        }
        None
    }
}

impl<E: Replica> LocalMember<E> {
    async fn handle_raft_request(&self, kind: u8, body: Bytes) -> Result<Bytes, String> {
        let inbox = &self.snapshots.inbox;
        match kind {
            APPEND => {
                // Raft must not wait for a turn of long work, which clients can use up.
                let decode = || messages::decode_append(&body).map_err(malformed_request);
                let is_long = body.len() >= long_work::BYTES_MIN;
                let (request, known_end) =
                    if is_long { tokio::task::block_in_place(decode)? } else { decode()? };
                self.check_log_end(known_end)?;
                self.check_leader(request.vote).await?;
                self.check_entries(&request)?;
                Ok(messages::encode_append_reply(&self.receiver.append(request).await?))
            }
            VOTE | PRE_VOTE => {
                let (request, known_end) = messages::decode_vote(&body, self.log.raft_log.vote())
                    .map_err(malformed_request)?;
                // Skip the rollback check for a pre-vote while this node is serving. After a fork
                // (see `divergence.rs`), a node with the old history may return and send a log end
                // that this node never reached. The check would then raise the divergence alarm
                // here and stop a working node. Instead, the returning node raises the alarm on
                // itself.
                if kind == VOTE || !self.is_ready() {
                    self.check_log_end(known_end)?;
                }
                self.check_candidate(&request)?;
                let reply = if kind == VOTE {
                    self.raft.vote(request).await
                } else {
                    self.raft.pre_vote(request).await
                };
                Ok(messages::encode_vote_reply(&reply.map_err(error_text)?))
            }
            TRANSFER_LEADER => {
                let request = messages::decode_transfer(&body).map_err(malformed_request)?;
                self.raft
                    .handle_transfer_leader(request)
                    .await
                    .map_err(error_text)?
                    .map(|()| Bytes::new())
                    .map_err(error_text)
            }
            SNAPSHOT_OFFER => tokio::task::block_in_place(|| inbox.handle_offer(&body))
                .map(|()| Bytes::new())
                .map_err(error_text),
            SNAPSHOT_CHUNK => tokio::task::block_in_place(|| inbox.write_chunk(&body))
                .map(|()| Bytes::new())
                .map_err(error_text),
            SNAPSHOT_END => {
                let (vote, snapshot) = self.snapshots.finish(&body).await.map_err(error_text)?;
                self.check_leader(vote).await?;
                let own_vote = self.receiver.install(vote, snapshot).await?;
                Ok(encoded(|out| put_vote(out, Some(&own_vote))))
            }
            other => Err(format!("this version does not support requests of type {other}")),
        }
    }
}

fn malformed_request(error: DecodeError) -> String {
    format!("the request is malformed: {error}")
}

fn error_text(error: impl Display) -> String {
    error.to_string()
}
