//! Requests a snapshot of a server's continuous archive.

use crate::{Client, ClientError, response::AcceptedStatus, send::RetrySafety};

impl Client {
    /// Starts an archive snapshot and returns without waiting for it. [`Client::health`] reports
    /// when the snapshot is complete.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn request_archive_snapshot(&self) -> Result<(), ClientError> {
        let url = self.address.archive_snapshot();
        self.send(RetrySafety::NonIdempotent, AcceptedStatus::Success, || self.http.post(&url))
            .await
            .map(drop)
    }
}
