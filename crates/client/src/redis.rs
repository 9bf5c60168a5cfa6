//! Runs a Redis command over HTTP.

use serde::Deserialize;
use serde_json::Value;

use crate::{Client, ClientError, response::AcceptedStatus, send::RetrySafety};

#[derive(Deserialize)]
struct WireReply {
    result: Value,
}

impl Client {
    /// Runs a Redis command, such as `["ZINCRBY", "scores", "5", "ada"]`. The reply is a string, an
    /// integer, null or an array. Bytes that are not valid UTF-8 are replaced with U+FFFD.
    ///
    /// The command is retried only if it was definitely not applied.
    ///
    /// # Errors
    /// See [`ClientError`]. A Redis error has status 400, and its text is the problem's `detail`.
    pub async fn redis(&self, command: &[&str]) -> Result<Value, ClientError> {
        let url = self.address.redis();
        let response = self
            .send(RetrySafety::NonIdempotent, AcceptedStatus::Success, || {
                self.http.post(&url).json(command)
            })
            .await?;
        Ok(response.json::<WireReply>()?.result)
    }
}
