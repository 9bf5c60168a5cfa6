//! Starts a compaction and reads its progress.

use serde::Deserialize;

use crate::{Client, ClientError, response::AcceptedStatus, send::RetrySafety};

/// The last compaction that was requested since a node started.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Compaction {
    /// `running`, `done` or `failed`, or `none` if no compaction was requested.
    pub state: String,
    /// How much of `total_bytes` has been processed.
    pub done_bytes: u64,
    /// The size of the data to process, or 0 until it is known.
    pub total_bytes: u64,
    /// The reason why the compaction failed.
    pub problem: Option<String>,
}

impl Client {
    /// Starts reclaiming the disk space of deleted data on the node, unless a compaction is already
    /// running. [`Client::compaction`] reports when it is done.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn start_compaction(&self) -> Result<Compaction, ClientError> {
        let url = self.address.compaction();
        self.send(RetrySafety::NonIdempotent, AcceptedStatus::Success, || self.http.post(&url))
            .await?
            .json()
    }

    /// Returns the progress of the last requested compaction.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn compaction(&self) -> Result<Compaction, ClientError> {
        let url = self.address.compaction();
        self.send(RetrySafety::Read, AcceptedStatus::Success, || self.http.get(&url)).await?.json()
    }
}
