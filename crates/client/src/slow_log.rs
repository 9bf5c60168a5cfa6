//! Reads a node's slow log.

use serde::{Deserialize, Serialize};

use crate::{Client, ClientError, response::AcceptedStatus, send::RetrySafety};

/// The latest slow requests of one node.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SlowLog {
    /// The duration from which a request is logged.
    pub threshold_micros: u64,
    /// The requests, newest first.
    pub entries: Vec<SlowLogEntry>,
}

/// A slow request.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SlowLogEntry {
    /// A number that increases with each entry until the node restarts.
    pub id: u64,
    /// When the request ended, in RFC 3339.
    pub time: String,
    /// The duration, including waits for locks, the disk and other nodes.
    pub duration_micros: u64,
    /// `http` or `redis`.
    pub protocol: String,
    /// The HTTP operation or the Redis command.
    pub operation: String,
    /// The first key, or the prefix of a range.
    pub key: Option<String>,
    /// The address of the client or its proxy.
    pub client: Option<String>,
    /// The name from `CLIENT SETNAME`.
    pub client_name: Option<String>,
    /// The name of the token. It is `-` for the root token and on a server without tokens.
    pub token: String,
    /// The number of pipelined commands that ran together.
    pub commands: u64,
}

impl Client {
    /// Returns the node's slow log, which requires the `admin` permission.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn slow_log(&self) -> Result<SlowLog, ClientError> {
        let url = self.address.slow_log();
        self.send(RetrySafety::Read, AcceptedStatus::Success, || self.http.get(&url)).await?.json()
    }
}
