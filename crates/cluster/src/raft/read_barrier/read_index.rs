//! The leader's side of a linearizable read. It determines the *read index*, which is the number of
//! entries that a node must apply before it serves the read.
//!
//! Keys expire by the timestamp of the last applied entry, so that all nodes agree on which keys
//! have expired. On an idle cluster, that timestamp stands still. If a key is due to expire, the
//! leader therefore commits an entry with the current time and includes it in the read index.

use std::sync::Arc;

use kvstore_embedded::replication::{EngineWriter, Replica};
use kvstore_storage::EngineError;
use kvstore_types::Timestamp;
use openraft::ReadPolicy;
use tokio::{sync::oneshot, time::timeout};

use crate::{member::LocalMember, raft::timing::POLL_INTERVAL};

impl<E: Replica> LocalMember<E> {
    /// Returns the number of committed entries that a read must wait for, or `None` if this node is
    /// not the leader. If a key is due to expire, this first commits an entry with the current
    /// time, and the result includes that entry.
    pub(crate) async fn read_index(&self) -> Option<u64> {
        let (writer, committed) = self.confirm_leadership().await?;

        // A follower can acknowledge a write before this node has applied it and seen its TTL. The
        // wait is bounded, so that a stalled engine here does not stop the followers' reads.
        let mut applied = self.state.applied();
        let _ = timeout(POLL_INTERVAL, applied.wait_for(|applied| *applied >= committed)).await;

        if self.current_time(&writer) < self.state.next_expiry() {
            return Some(committed);
        }

        let applied_with_time = self.commit_current_time(&writer, &[]).await?;
        Some(applied_with_time.max(committed))
    }

    /// Confirms this node's leadership with a majority. Returns the node's writer and the number of
    /// committed entries.
    pub(crate) async fn confirm_leadership(&self) -> Option<(Arc<EngineWriter<E>>, u64)> {
        // Until the writer exists, entries from earlier leaders may not have been applied.
        let writer = self.local_writer()?;
        let linearizer = self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await.ok()?;
        Some((writer, linearizer.read_log_id().index() + 1))
    }

    /// Returns the time against which expiration is checked.
    fn current_time(&self, writer: &EngineWriter<E>) -> Timestamp {
        let writer_time = writer.time.now();
        if writer_time > self.engine.position().stamp {
            return writer_time;
        }

        // The writer's clock is frozen while a group of writes commits, but a follower can already
        // show that group. The underlying clock keeps running.
        writer_time.max(writer.time.underlying_time())
    }

    /// Commits an entry that carries the current time and stores `meta`, without advancing the
    /// revision. Returns the number of applied entries, or `None` if the commit failed.
    pub(crate) async fn commit_current_time(
        &self,
        writer: &EngineWriter<E>,
        meta: &'static [(&str, &[u8])],
    ) -> Option<u64> {
        let engine = Arc::clone(&self.engine);
        let time = Arc::clone(&writer.time);
        let (sender, receiver) = oneshot::channel();

        let submitted =
            writer.committer.submit_task(Box::new(move || -> Result<(), EngineError> {
                let now = time.now().max(engine.position().stamp);
                let stored = engine.set_stamp(now, meta);
                time.advance_to(engine.position().stamp);

                let _ = sender.send(stored.is_ok().then(|| engine.applied().number));
                stored
            }));
        submitted.ok()?;

        receiver.await.ok()?
    }
}
