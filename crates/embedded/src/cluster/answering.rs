//! What a node answers to the others.

use std::{fmt::Display, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use kvstore_storage::Reservation;
use kvstore_types::DecodeError;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest};
use tokio::time::{Instant, timeout};

use super::{
    batch_codec::{Answer, decode_batch, decode_restore, encode_answer},
    codec::take_log_id,
    divergence::VETTING_MAX,
    link::Answers,
    member::{Member, from_writer},
    messages::{
        self, APPEND, CHANGE_MEMBERS, FAILED, HOLDS_ENTRY, LEAD, PRE_VOTE, READ_INDEX, RESTORE, SNAPSHOT_END, SNAPSHOT_OFFER,
        SNAPSHOT_PIECE, TRANSFER, VOTE, WHO, WRITE,
    },
    raft_types::{LogId, Types, Vote},
    read_barrier::encode_read_index,
    replica::Replica,
};
use crate::{engine::WriteAvailability, mutant};

/// How long another node's write waits for memory. Then it is taken all the same: that node has waited with it, and holds it too.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(1);
const ROOM_PAUSE: Duration = Duration::from_millis(5);
/// How long a heartbeat waits for Raft's own answer.
const HEARTBEAT_WAIT_MAX: Duration = Duration::from_millis(20);

#[async_trait]
impl<E: Replica> Answers for Member<E> {
    /// What fails is said in words.
    async fn answer(&self, kind: u8, body: Bytes) -> (u8, Bytes) {
        match self.try_answer(kind, body).await {
            Ok(answer) => (kind, answer),
            Err(reason) => (FAILED, reason.into()),
        }
    }

    /// Raft's own messages never wait for memory: what holds it may be writes that wait for them.
    async fn room_for(&self, kind: u8, bytes: u64) -> Option<Reservation> {
        let deadline = Instant::now() + ROOM_WAIT_MAX;
        while matches!(kind, WRITE | messages::TIMED_WRITE | RESTORE) && Instant::now() < deadline {
            if let Some(room) = self.budget.reserve(bytes) {
                return Some(room);
            }
            tokio::time::sleep(ROOM_PAUSE).await;
        }
        None
    }
}

impl<E: Replica> Member<E> {
    async fn try_answer(&self, kind: u8, body: Bytes) -> Result<Bytes, String> {
        if messages::is_of_raft(kind) {
            self.check_participation().await?;
        }
        match kind {
            APPEND => {
                let request = messages::decode_append(&body).map_err(garbled)?;
                self.check_entries(&request)?;
                let (vote, previous, is_heartbeat) = (request.vote, request.prev_log_id, request.entries.is_empty());
                let answer = tokio::select! {
                    biased;
                    answer = self.intake.append(request) => answer?,
                    () = self.heartbeat_holds(vote, previous), if is_heartbeat => AppendEntriesResponse::Success,
                };
                let is_short_of_room = matches!(self.engine.room(), WriteAvailability::Low(_) | WriteAvailability::Full(_));
                Ok(messages::encode_appended(&answer, is_short_of_room))
            }
            VOTE => {
                let request = self.decode_candidate(&body)?;
                Ok(messages::encode_voted(&self.raft.vote(request).await.map_err(failed)?))
            }
            PRE_VOTE => {
                let request = self.decode_candidate(&body)?;
                Ok(messages::encode_voted(&self.raft.pre_vote(request).await.map_err(failed)?))
            }
            TRANSFER => {
                let request = messages::decode_transfer(&body).map_err(garbled)?;
                let transferred = self.raft.handle_transfer_leader(request).await.map_err(failed)?;
                transferred.map(|()| Bytes::new()).map_err(failed)
            }
            SNAPSHOT_OFFER => {
                let taken = tokio::task::block_in_place(|| self.snapshots.inbox.take_offer(&body));
                taken.map(|()| Bytes::new()).map_err(failed)
            }
            SNAPSHOT_PIECE => {
                let taken = tokio::task::block_in_place(|| self.snapshots.inbox.take_piece(&body));
                taken.map(|()| Bytes::new()).map_err(failed)
            }
            SNAPSHOT_END => {
                let (vote, snapshot) = self.snapshots.finish(&body).await.map_err(failed)?;
                Ok(messages::encode_own_vote(&self.intake.install(vote, snapshot).await?))
            }
            READ_INDEX => Ok(encode_read_index(self.read_index().await)),
            WRITE | messages::TIMED_WRITE => {
                let batch = Arc::new(decode_batch(body).map_err(garbled)?);
                let answer = match self.own_writer() {
                    Some(writer) => from_writer(self.write_here(writer, batch).await),
                    None => Answer::NotLeading,
                };
                Ok(encode_answer(&answer, self.engine.applied().number))
            }
            RESTORE => {
                let batch = Arc::new(decode_restore(body).map_err(garbled)?);
                let answer = match self.own_writer() {
                    Some(writer) => from_writer(self.restore_here(writer, batch).await),
                    None => Answer::NotLeading,
                };
                Ok(encode_answer(&answer, self.engine.applied().number))
            }
            CHANGE_MEMBERS | LEAD => {
                let change = super::membership::decode_change(&body).map_err(garbled)?;
                self.change_members_here(&change).await.map(|()| Bytes::new())
            }
            HOLDS_ENTRY => self.answer_holds_entry(&body).await.map_err(garbled),
            WHO => {
                // The first version sends no body.
                self.check_reversion(take_log_id(&mut &body[..]).ok().flatten()).await;
                Ok(self.introduction().await.encode())
            }
            other => Err(format!("this version knows no call of the kind {other}")),
        }
    }

    /// Refuses Raft's messages where this node's word must not count (`divergence.rs`).
    async fn check_participation(&self) -> Result<(), String> {
        timeout(VETTING_MAX, self.vetted.cancelled()).await.map_err(|_| "the node is starting")?;
        if self.exclusion.has_unsound_data() { Err("the node is excluded".into()) } else { Ok(()) }
    }

    /// Refuses entries that would replace committed ones. Terms never fall along a log, so a sound leader sends none.
    fn check_entries(&self, request: &AppendEntriesRequest<Types>) -> Result<(), String> {
        let Some(committed) = self.committed().filter(|_| !mutant::is("takes-back-a-reverted-log")) else { return Ok(()) };
        let mut ids = request.prev_log_id.iter().chain(request.entries.iter().map(|entry| &entry.log_id));
        let conflicts = ids.any(|id| id.index <= committed.index && id.leader_id > committed.leader_id);
        if conflicts { Err("the entries conflict with committed ones".into()) } else { Ok(()) }
    }

    /// Refuses a candidate that lacks committed entries, whatever its last term.
    fn decode_candidate(&self, body: &[u8]) -> Result<VoteRequest<Types>, String> {
        let (request, committed) = (messages::decode_vote(body).map_err(garbled)?, self.committed());
        let is_reverted = request.last_log_id > committed && request.last_log_id.map(|id| id.index) < committed.map(|id| id.index);
        if is_reverted && !mutant::is("takes-back-a-reverted-log") {
            Err("the candidate lacks committed entries".into())
        } else {
            Ok(request)
        }
    }

    /// Resolves where a heartbeat can be acknowledged before Raft does so, which waits for all entries that are being synced. With a slow disk
    /// in its majority a leader would lose its lease. The vote is read in Raft's own task, after the heartbeat has come.
    async fn heartbeat_holds(&self, vote: Vote, previous: Option<LogId>) {
        tokio::time::sleep(HEARTBEAT_WAIT_MAX).await;
        let flushed = self.raft.watch_log_progress().get();
        let is_flushed = flushed.is_some_and(|flushed| flushed.vote == vote && flushed.last_log_id >= previous);
        if !(is_flushed && self.raft.with_raft_state(move |state| *state.vote_ref() == vote).await.unwrap_or(false)) {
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
