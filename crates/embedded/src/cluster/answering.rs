//! What a node answers to the others.

use std::{fmt::Display, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use kvstore_storage::Reservation;
use kvstore_types::DecodeError;
use tokio::time::Instant;

use super::{
    batch_codec::{Answer, decode_batch, decode_restore, encode_answer},
    leader::Leader,
    link::Answers,
    member::{Member, from_writer},
    messages::{
        self, APPEND, CHANGE_MEMBERS, FAILED, PRE_VOTE, READ_INDEX, RESTORE, SNAPSHOT_END, SNAPSHOT_OFFER, SNAPSHOT_PIECE, TRANSFER, VOTE,
        WHO, WRITE,
    },
    read_barrier::encode_read_index,
    replica::Replica,
};
use crate::{engine::WriteAvailability, writer::Writer};

/// How long another node's write waits for memory. Then it is taken all the same: that node has waited with it, and holds it too.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(1);
const ROOM_PAUSE: Duration = Duration::from_millis(5);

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
        while matches!(kind, WRITE | RESTORE) && Instant::now() < deadline {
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
        match kind {
            APPEND => {
                let request = messages::decode_append(&body).map_err(garbled)?;
                let answer = self.intake.append(request).await?;
                let is_short_of_room = matches!(self.engine.room(), WriteAvailability::Low(_) | WriteAvailability::Full(_));
                Ok(messages::encode_appended(&answer, is_short_of_room))
            }
            VOTE => {
                let request = messages::decode_vote(&body).map_err(garbled)?;
                Ok(messages::encode_voted(&self.raft.vote(request).await.map_err(failed)?))
            }
            PRE_VOTE => {
                let request = messages::decode_vote(&body).map_err(garbled)?;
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
            WRITE => {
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
            CHANGE_MEMBERS => {
                let change = super::membership::decode_change(&body).map_err(garbled)?;
                self.change_members_here(&change).await.map(|()| Bytes::new())
            }
            WHO => Ok(self.introduction().await.encode()),
            other => Err(format!("this version knows no call of the kind {other}")),
        }
    }

    fn own_writer(&self) -> Option<Arc<Writer<E>>> {
        let leads = matches!(*self.leader.borrow(), Leader::Here(_));
        self.writer.borrow().clone().filter(|_| leads)
    }
}

fn garbled(error: DecodeError) -> String {
    format!("the call is garbled: {error}")
}

fn failed(error: impl Display) -> String {
    error.to_string()
}
