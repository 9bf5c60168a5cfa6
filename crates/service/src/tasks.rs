//! Starts the background tasks of collections, long names and the cache, and serves the requests of other nodes.

use std::sync::Arc;

use kvstore_storage::ForwardTopic;
use tokio_util::sync::CancellationToken;

use crate::Service;

impl Service {
    /// Runs the garbage collectors, deletes expired hash fields, evicts from the cache, and handles
    /// other nodes' requests until `shutdown` is canceled.
    pub async fn run_collection_tasks(self, shutdown: CancellationToken) {
        let serve = self.serve_forwarded(ForwardTopic::Collections, &shutdown, |request| {
            self.clone().respond_to_append(request)
        });
        let lend_locks = self.serve_forwarded(ForwardTopic::KeyLocks, &shutdown, |request| {
            Arc::clone(&self.scheduler).respond_about_locks(request)
        });
        let collect = async {
            tokio::join!(
                self.run_collector(),
                self.run_name_collector(),
                self.run_field_reclamation()
            )
        };

        tokio::join!(
            serve,
            self.serve_merges(&shutdown),
            lend_locks,
            self.run_eviction(&shutdown),
            shutdown.run_until_cancelled(collect)
        );
    }
}
