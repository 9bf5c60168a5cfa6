//! Starts the background tasks of collections, and serves the requests of other nodes.

use kvstore_storage::ForwardTopic;
use tokio_util::sync::CancellationToken;

use crate::Service;

impl Service {
    /// Runs the garbage collectors, deletes expired hash fields, and handles other nodes' requests
    /// until `shutdown` is canceled.
    pub async fn run_collection_tasks(self, shutdown: CancellationToken) {
        let serve = self.serve_forwarded(ForwardTopic::Collections, &shutdown, |request| {
            self.clone().respond_to_append(request)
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
            self.lend_locks(&shutdown),
            shutdown.run_until_cancelled(collect)
        );
    }
}
