//! Health and readiness checks.

use kvstore_types::Timestamp;
use serde_json::Value;

use crate::{Client, ClientError, response::AcceptedStatus, send::RetrySafety};

/// The health that a node reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Health {
    /// Whether the node can serve requests.
    pub healthy: bool,
    /// The complete health document.
    pub document: Value,
    /// The time of the response by the server's clock, in whole seconds.
    pub time: Timestamp,
}

/// A node's response to a readiness probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Readiness {
    /// Whether the node can serve requests.
    pub ready: bool,
    /// The node's state, such as `ready` or `unreachable`.
    pub state: String,
}

impl Client {
    /// Checks whether the node can serve requests, as a load balancer would. This is cheaper than
    /// [`Client::health`] and needs no token. A node that is not ready does not cause an error.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn readiness(&self) -> Result<Readiness, ClientError> {
        let url = self.address.ready();
        let response =
            self.send(RetrySafety::Probe, AcceptedStatus::Unready, || self.http.get(&url)).await?;

        // A body that is not UTF-8 is rejected like an empty one.
        let state = std::str::from_utf8(&response.body).unwrap_or_default().trim();
        let is_state_name = !state.is_empty()
            && state.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
        if !is_state_name {
            return Err(ClientError::BadAnswer(
                "the readiness response is not a kvstore state".into(),
            ));
        }

        Ok(Readiness { ready: response.status == 200, state: state.to_owned() })
    }

    /// Returns the node's health. An unhealthy node does not cause an error.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn health(&self) -> Result<Health, ClientError> {
        let url = self.address.health();
        let response = self
            .send(RetrySafety::Probe, AcceptedStatus::Unhealthy, || self.http.get(&url))
            .await?;

        let document: Value = response.json()?;
        if document.get("status").is_none_or(|status| !status.is_string()) {
            return Err(ClientError::BadAnswer("the health document has no status".into()));
        }

        let time = Timestamp::from_micros(response.sent_at().as_microsecond());
        Ok(Health { healthy: response.status == 200, document, time })
    }
}
