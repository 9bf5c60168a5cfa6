//! The queue through which the reader thread of an import passes its messages to the sender.
//!
//! Each small collection is a separate batch. The queue holds many small batches, because the two
//! threads would otherwise wake each other for every one of them. It holds only two large batches.

use tokio::{
    runtime::Handle,
    sync::{
        mpsc::{self, Receiver, Sender},
        oneshot,
    },
};

use super::batch::ReaderMessage;
use crate::limits::IMPORT_QUEUED_MESSAGES_MAX;

/// The receiver of the batches was dropped, so the source should stop reading.
#[derive(Debug, thiserror::Error)]
#[error("the import was stopped")]
pub(super) struct ImportStopped;

/// The reader thread's end of the queue.
pub(super) struct ReaderQueue {
    /// `None` if the messages are discarded.
    sender: Option<Sender<ReaderMessage>>,
    runtime: Handle,
}

impl ReaderQueue {
    /// Must be called within a Tokio runtime.
    pub(super) fn new() -> (Self, Receiver<ReaderMessage>) {
        let (sender, receiver) = mpsc::channel(IMPORT_QUEUED_MESSAGES_MAX);
        (Self { sender: Some(sender), runtime: Handle::current() }, receiver)
    }

    /// Returns a queue for a pass over the input that stores nothing.
    pub(super) fn discarding() -> Self {
        Self { sender: None, runtime: Handle::current() }
    }

    /// Like [`Self::discarding`], but may be called outside the runtime.
    pub(super) fn to_discarding(&self) -> Self {
        Self { sender: None, runtime: self.runtime.clone() }
    }

    /// Blocks until all batches that were sent have been stored.
    pub(super) fn wait_until_stored(&self) -> Result<(), ImportStopped> {
        let (reply, stored) = oneshot::channel();
        self.send(ReaderMessage::Barrier(reply))?;
        stored.blocking_recv().map_err(|_| ImportStopped)
    }

    /// Blocks until the queue has capacity for the message.
    pub(super) fn send(&self, message: ReaderMessage) -> Result<(), ImportStopped> {
        let Some(sender) = &self.sender else { return Ok(()) };

        let is_large = matches!(&message, ReaderMessage::ImportBatch(batch) if batch.is_large());
        if is_large {
            self.wait_for_room(sender, IMPORT_QUEUED_MESSAGES_MAX - 1)?;
        } else if sender.capacity() == 0 {
            self.wait_for_room(sender, IMPORT_QUEUED_MESSAGES_MAX / 2)?;
        }

        sender.blocking_send(message).map_err(|_| ImportStopped)
    }

    fn wait_for_room(
        &self,
        sender: &Sender<ReaderMessage>,
        messages: usize,
    ) -> Result<(), ImportStopped> {
        let room = self.runtime.block_on(sender.reserve_many(messages));
        room.map(drop).map_err(|_| ImportStopped)
    }
}
