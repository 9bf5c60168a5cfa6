//! Opens peer connections between cluster nodes with an HTTP upgrade request.

use std::io;

use reqwest::{
    StatusCode, Upgraded,
    header::{CONNECTION, UPGRADE},
};

use crate::Client;

/// The protocol name in the `Upgrade` header.
const PROTOCOL: &str = "kvstore-link";

impl Client {
    /// Connects to the server as a peer in its cluster.
    ///
    /// # Errors
    /// Fails if the server is unreachable or is not a cluster node. An error of kind `Unsupported`
    /// means that the server may require HTTPS.
    pub async fn link(&self) -> io::Result<Upgraded> {
        let request = self
            .http
            .get(self.address.link())
            .header(CONNECTION, "upgrade")
            .header(UPGRADE, PROTOCOL);
        let response =
            request.send().await.map_err(|error| io::Error::other(self.transport_error(&error)))?;

        match response.status() {
            StatusCode::SWITCHING_PROTOCOLS => response.upgrade().await.map_err(io::Error::other),
            StatusCode::BAD_REQUEST if !self.address.is_encrypted() => Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "it rejects plain HTTP; use an https:// URL",
            )),
            status => Err(io::Error::other(format!(
                "it responded with {status}, so it is not a cluster node"
            ))),
        }
    }
}
