//! Restores entries with all their metadata.

use kvstore_types::Revision;
use serde::Deserialize;

use crate::{Client, ClientError, EncodedItems, response::AcceptedStatus, send::RetrySafety};

/// The result of a successful restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestoreResponse {
    /// The number of restored entries, which always equals the number sent.
    pub count: usize,
    /// The store's last applied revision. Pass it as `expected` with the next batch.
    pub applied_revision: Revision,
}

#[derive(Deserialize)]
struct WireRestoreResponse {
    count: usize,
    applied_revision: u64,
}

impl Client {
    /// Atomically restores entries if the store's last applied revision is `expected`. Use 0 for an
    /// empty store, and then the revision from the previous response. The request is idempotent, so
    /// it is retried if the response is lost.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn restore(
        &self,
        expected: Revision,
        items: &EncodedItems,
    ) -> Result<RestoreResponse, ClientError> {
        let body = items.body(&format!("{{\"if_applied_revision\":{expected},"));
        let url = self.address.restore();

        let response = self
            .send(RetrySafety::Idempotent, AcceptedStatus::Success, || {
                body.add_to(self.http.post(&url))
            })
            .await
            .map_err(|error| match error {
                // The precondition applies to the store and not to a key, so rereading a key would
                // not help.
                ClientError::ConditionFailed { problem, .. } => ClientError::Refused { problem },
                error => error,
            })?;

        let wire: WireRestoreResponse = response.json()?;
        if wire.count != items.len() {
            return Err(ClientError::BadAnswer(format!(
                "{} entries were sent, but the response reports {}",
                items.len(),
                wire.count
            )));
        }

        Ok(RestoreResponse { count: wire.count, applied_revision: Revision(wire.applied_revision) })
    }
}
