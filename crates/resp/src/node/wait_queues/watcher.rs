//! The task that watches the change feed while clients are blocked, and wakes them. The feed
//! reports the writes of all nodes and both protocols.
//!
//! For each change, the task wakes as many of the oldest clients as the collection has elements, so
//! that their attempts share one group commit.

use std::{sync::Arc, time::Duration};

use kvstore_service::Service;
use kvstore_types::{ChangeEvent, CollectionKind};

use super::WaitQueues;
use crate::limits::{BLOCKED_RETRY_INTERVAL, WATCH_LINGER};

/// How long one read of the change feed waits for changes.
const FEED_WAIT: Duration = Duration::from_secs(1);

impl WaitQueues {
    /// Watches the change feed while clients are blocked. After a gap in the feed, this wakes the
    /// oldest client of every key. If the store has no feed, it wakes those clients periodically.
    pub(super) async fn watch(self: Arc<Self>, service: Service) {
        let mut watcher = None;
        while self.keep_watching(&service) {
            let Some(open_watcher) = &mut watcher else {
                watcher = service.watch_headers().await.ok();
                // Any key may have changed while the feed was not being watched.
                self.state.lock().table.wake_oldest_of_all();
                if watcher.is_none() {
                    tokio::time::sleep(BLOCKED_RETRY_INTERVAL).await;
                }
                continue;
            };

            let page = open_watcher.next(FEED_WAIT).await.ok().flatten();
            match page {
                Some(page) => self.wake_for(&service, page.events).await,
                None => {
                    watcher = None;
                    tokio::time::sleep(BLOCKED_RETRY_INTERVAL).await;
                }
            }
        }
    }

    async fn wake_for(&self, service: &Service, events: Vec<ChangeEvent>) {
        self.state.lock().table.wake_consumers_of_changed(&events);

        let collections = events.into_iter().filter_map(|event| {
            let ChangeEvent::Put(entry) = event else { return None };
            Some((entry.key, CollectionKind::of(entry.media_type.as_ref())?))
        });
        let collections: foldhash::HashSet<_> = collections.collect();

        for queue in &collections {
            let (key, kind) = queue;
            // Wake the oldest client at once. If other clients wait too, read the length and wake
            // that many. The second call counts the oldest client again if it is still queued. A
            // stream needs no second call, because the first one wakes all its plain readers.
            let waiting = self.state.lock().table.wake(queue, 1);
            if waiting > 1 && *kind != CollectionKind::Stream {
                let length = service.collection_length(key).await.unwrap_or(0);
                self.state.lock().table.wake(queue, usize::try_from(length).unwrap_or(usize::MAX));
            }
        }
        tokio::task::consume_budget().await;
    }

    /// Decides and records whether the task continues.
    fn keep_watching(&self, service: &Service) -> bool {
        let mut state = self.state.lock();
        let was_needed = state.last_blocked.is_some_and(|at| at.elapsed() < WATCH_LINGER);
        let is_needed = state.blocked > 0 || was_needed;
        state.is_watching = is_needed && !service.stopping().is_cancelled();
        state.is_watching
    }
}
