//! What a node answers to the others.

use std::{fmt::Display, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use kvstore_embedded::replication::Replica;
use kvstore_storage::Reservation;
use kvstore_types::{DecodeError, encoding::Writer as _};
use openraft::raft::AppendEntriesResponse;
use tokio::time::Instant;

use super::{
    batch_codec::{decode_batch, decode_restore, encode_answer},
    link::Answers,
    messages::{
        self, APPEND, CHANGE_MEMBERS, HOLDS_ENTRY, LEAD, PRE_VOTE, READ_INDEX, RESTORE,
        SNAPSHOT_END, SNAPSHOT_OFFER, SNAPSHOT_PIECE, TIMED_WRITE, TRANSFER, VOTE, WHO, WRITE,
    },
};
use crate::{
    member::Member,
    membership::changes::decode_change,
    raft::{
        codec::{encoded, put_vote},
        raft_types::{LogId, Vote},
    },
};

/// How long another node's write waits for memory. Then it is taken all the same: that node has waited with it, and holds it too.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(1);
const ROOM_PAUSE: Duration = Duration::from_millis(5);

#[async_trait]
impl<E: Replica> Answers for Member<E> {
    async fn answer(&self, kind: u8, body: Bytes) -> Result<Bytes, String> {
        match kind {
            WRITE | TIMED_WRITE => {
                let answer = self.write_here(Arc::new(decode_batch(&body).map_err(garbled)?)).await;
                Ok(encode_answer(&answer, self.engine.applied().number))
            }
            RESTORE => {
                let answer =
                    self.restore_here(Arc::new(decode_restore(&body).map_err(garbled)?)).await;
                Ok(encode_answer(&answer, self.engine.applied().number))
            }
            READ_INDEX => Ok(self
                .read_index()
                .await
                .map_or_else(Bytes::new, |committed| encoded(|out| out.put_varint(committed)))),
            CHANGE_MEMBERS | LEAD => self
                .change_members_here(&decode_change(&body).map_err(garbled)?)
                .await
                .map(|()| Bytes::new()),
            HOLDS_ENTRY => self.holds_entry(&body).await.map_err(garbled),
            WHO => Ok(self.introduction().encode()),
            _ if self.exclusion.has_diverged() => {
                Err("the node has diverged from its cluster".into())
            }
            _ => self.answer_raft(kind, body).await,
        }
    }

    /// Raft's own messages never wait for memory: what holds it may be writes that wait for them.
    async fn room_for(&self, kind: u8, bytes: u64) -> Option<Reservation> {
        let deadline = Instant::now() + ROOM_WAIT_MAX;
        while matches!(kind, WRITE | TIMED_WRITE | RESTORE) && Instant::now() < deadline {
            if let Some(room) = self.budget.reserve(bytes) {
                return Some(room);
            }
            tokio::time::sleep(ROOM_PAUSE).await;
        }
        None
    }
}

impl<E: Replica> Member<E> {
    async fn answer_raft(&self, kind: u8, body: Bytes) -> Result<Bytes, String> {
        let inbox = &self.snapshots.inbox;
        match kind {
            APPEND => {
                let (request, known_end) = messages::decode_append(&body).map_err(garbled)?;
                let (vote, previous, is_heartbeat) =
                    (request.vote, request.prev_log_id, request.entries.is_empty());
                self.check_log_end(known_end)?;
                self.check_leader(vote).await?;
                self.check_entries(&request)?;
                Ok(messages::encode_appended(&tokio::select! {
                    biased;
                    answer = self.intake.append(request) => answer?,
                    () = self.heartbeat_holds(vote, previous), if is_heartbeat => AppendEntriesResponse::Success,
                }))
            }
            VOTE | PRE_VOTE => {
                let (request, known_end) = messages::decode_vote(&body).map_err(garbled)?;
                // After a fork, the pre-vote of a returning node must not stop the nodes that serve. That node raises the alarm itself.
                if kind == VOTE || !self.is_ready() {
                    self.check_log_end(known_end)?;
                }
                self.check_candidate(&request)?;
                let answer = if kind == VOTE {
                    self.raft.vote(request).await
                } else {
                    self.raft.pre_vote(request).await
                };
                Ok(messages::encode_voted(&answer.map_err(failed)?))
            }
            TRANSFER => {
                let request = messages::decode_transfer(&body).map_err(garbled)?;
                self.raft
                    .handle_transfer_leader(request)
                    .await
                    .map_err(failed)?
                    .map(|()| Bytes::new())
                    .map_err(failed)
            }
            SNAPSHOT_OFFER => tokio::task::block_in_place(|| inbox.take_offer(&body))
                .map(|()| Bytes::new())
                .map_err(failed),
            SNAPSHOT_PIECE => tokio::task::block_in_place(|| inbox.take_piece(&body))
                .map(|()| Bytes::new())
                .map_err(failed),
            SNAPSHOT_END => {
                let (vote, snapshot) = self.snapshots.finish(&body).await.map_err(failed)?;
                self.check_leader(vote).await?;
                let own = self.intake.install(vote, snapshot).await?;
                Ok(encoded(|out| put_vote(out, Some(&own))))
            }
            other => Err(format!("this version knows no call of the kind {other}")),
        }
    }

    /// Resolves where a heartbeat can be acknowledged before Raft does so, which waits for all entries that are being synced. With a slow disk
    /// in its majority a leader would lose its lease. The vote is read in Raft's own task, after the heartbeat has come.
    async fn heartbeat_holds(&self, vote: Vote, previous: Option<LogId>) {
        tokio::time::sleep(self.timing.heartbeat() / 16).await;
        let flushed = self.raft.watch_log_progress().get();
        let is_flushed =
            flushed.is_some_and(|flushed| flushed.vote == vote && flushed.last_log_id >= previous);
        if !(is_flushed
            && self
                .raft
                .with_raft_state(move |state| *state.vote_ref() == vote)
                .await
                .unwrap_or(false))
        {
            std::future::pending().await
        }
    }
}

fn garbled(error: DecodeError) -> String {
    format!("the call is garbled: {error}")
}

fn failed(error: impl Display) -> String {
    error.to_string()
}
