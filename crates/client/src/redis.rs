//! Runs a Redis command over HTTP.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{Client, ClientError, response::AcceptedStatus, send::RetrySafety};

#[derive(Deserialize)]
struct WireReply {
    result: Value,
}

impl Client {
    /// Runs a Redis command, such as `["ZINCRBY", "scores", "5", "ada"]`. The arguments are strings
    /// or bytes. The reply is a string, an integer, null or an array. Bytes that are not valid UTF-8
    /// are returned as an object such as `{"base64": "/wA="}`, which [`redis_bytes`] decodes.
    ///
    /// The command is retried only if it was definitely not applied.
    ///
    /// # Errors
    /// See [`ClientError`]. A Redis error has status 400, and its text is the problem's `detail`.
    pub async fn redis(&self, command: &[impl AsRef<[u8]> + Sync]) -> Result<Value, ClientError> {
        let arguments: Vec<_> = command.iter().map(|word| json_string(word.as_ref())).collect();
        let url = self.address.redis();
        let response = self
            .send(RetrySafety::NonIdempotent, AcceptedStatus::Success, || {
                self.http.post(&url).header("upstash-encoding", "base64").json(&arguments)
            })
            .await?;

        let WireReply { result } = response.json()?;
        // The server does not encode this status.
        if result == "OK" { Ok(result) } else { decode_reply(result) }
    }
}

/// Returns the bytes of a UTF-8 or binary string in the reply of [`Client::redis`], or `None` for an
/// integer, null or an array.
#[must_use]
pub fn redis_bytes(reply: &Value) -> Option<Vec<u8>> {
    match reply {
        Value::String(text) => Some(text.as_bytes().to_vec()),
        other => STANDARD.decode(other.get("base64")?.as_str()?).ok(),
    }
}

/// Returns a Redis string as JSON, in the form that both arguments and replies have.
fn json_string(bytes: &[u8]) -> Value {
    match str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => json!({ "base64": STANDARD.encode(bytes) }),
    }
}

fn decode_reply(reply: Value) -> Result<Value, ClientError> {
    match reply {
        Value::Array(elements) => elements.into_iter().map(decode_reply).collect(),
        Value::String(encoded) => {
            let bytes = STANDARD.decode(encoded).map_err(|error| {
                ClientError::BadAnswer(format!("a Redis reply is not valid base64: {error}"))
            })?;
            Ok(json_string(&bytes))
        }
        other => Ok(other),
    }
}
