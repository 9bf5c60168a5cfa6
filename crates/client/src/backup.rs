//! Downloads a backup as a stream of chunks. The caller is responsible for parsing the tar archive.

use bytes::Bytes;

use crate::{Client, ClientError};

/// A backup that is being downloaded.
#[derive(Debug)]
pub struct BackupStream {
    client: Client,
    response: reqwest::Response,
}

impl Client {
    /// Requests a backup, which is a tar archive in the format described in
    /// `kvstore_types::backup`. `rate_mb` limits the transfer rate in MiB per second. Use 0 for no
    /// limit, or `None` for the server's default.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn backup(&self, rate_mb: Option<u32>) -> Result<BackupStream, ClientError> {
        let url = self.address.backup(rate_mb);
        let response = self.send_streamed(|| self.http.get(&url)).await?;
        Ok(BackupStream { client: self.clone(), response })
    }
}

impl BackupStream {
    /// Returns the next chunk, or `None` at the end of the stream. The archive is complete only if
    /// it contains its final entry.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn next_chunk(&mut self) -> Result<Option<Bytes>, ClientError> {
        self.response.chunk().await.map_err(|error| self.client.transport_error(&error))
    }
}
