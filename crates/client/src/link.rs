//! Connections between the nodes of a cluster: a request that asks for another protocol.

use std::io;

use reqwest::{
    StatusCode, Upgraded,
    header::{CONNECTION, UPGRADE},
};

use crate::Client;

/// The protocol's name in the `Upgrade` field.
const PROTOCOL: &str = "kvstore-link";

impl Client {
    /// Connects to the server as another node of its cluster.
    ///
    /// # Errors
    /// It can't be reached, or is no node of a cluster. One of the kind `Unsupported` says that it may speak HTTPS.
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
                "it refuses plain HTTP: give its URL with https://",
            )),
            status => {
                Err(io::Error::other(format!("it answers {status}: it is no node of a cluster")))
            }
        }
    }
}
