//! How far the tracking task has read the change feed. A connection waits for the task, so that it
//! can send the invalidation for a write before its next reply.

use tokio::sync::watch;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum FeedPosition {
    /// The task has not reached the feed yet, or is not running.
    #[default]
    Starting,
    /// The table has seen the changes up to this log record.
    After(u64),
    /// The task has missed changes, or cannot tell whether there are any.
    Lost,
}

#[derive(Default)]
pub(crate) struct FeedProgress {
    position: watch::Sender<FeedPosition>,
    /// The highest log record that anyone has waited for.
    awaited: watch::Sender<u64>,
}

impl FeedProgress {
    /// Starts at a new position. Log records are numbered anew if the feed has been reset.
    pub(super) fn reset(&self, position: FeedPosition) {
        self.awaited.send_replace(0);
        self.position.send_replace(position);
    }

    pub(super) fn advance(&self, record: u64) {
        self.position.send_replace(FeedPosition::After(record));
    }

    pub(super) fn watch_awaited_record(&self) -> watch::Receiver<u64> {
        self.awaited.subscribe()
    }

    pub(crate) fn position(&self) -> FeedPosition {
        *self.position.borrow()
    }

    /// Waits until the table has seen a log record, or until the feed is lost.
    pub(crate) async fn reach(&self, record: u64) {
        let mut positions = self.position.subscribe();
        loop {
            match *positions.borrow_and_update() {
                FeedPosition::After(seen) if seen >= record => return,
                FeedPosition::Lost => return,
                FeedPosition::After(_) | FeedPosition::Starting => {}
            }

            self.awaited.send_if_modified(|awaited| {
                let is_later = record > *awaited;
                *awaited = record.max(*awaited);
                is_later
            });
            // The sender is a field of `self`, so this cannot fail.
            let _ = positions.changed().await;
        }
    }
}
