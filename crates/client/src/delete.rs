//! Deletes individual keys.

use kvstore_types::{Condition, IdempotencyKey, Key};
use serde::Deserialize;
use serde_json::json;

use crate::{
    Client, ClientError, put::with_conditions, response::AcceptedStatus, send::RetrySafety,
};

/// Options for [`Client::delete`].
#[derive(Debug, Clone, Default)]
pub struct DeleteOptions {
    /// The precondition that the key must satisfy.
    pub condition: Option<Condition>,
    /// An idempotency key, which makes retries safe. The client then retries automatically.
    pub idempotency: Option<IdempotencyKey>,
}

#[derive(Deserialize)]
struct WireDeletion {
    deleted: bool,
}

impl Client {
    /// Deletes a key. Returns `false` if the key did not exist.
    ///
    /// # Errors
    /// See [`ClientError`]. [`ClientError::outcome`] reports whether the delete may have been
    /// applied.
    pub async fn delete(&self, key: &Key, options: &DeleteOptions) -> Result<bool, ClientError> {
        let url = self.address.key(key, &[]);
        let idempotency = options.idempotency.as_ref();
        let response = self
            .send(RetrySafety::of(idempotency), AcceptedStatus::KeyNotFound, || {
                with_conditions(self.http.delete(&url), options.condition, idempotency)
            })
            .await?;
        if response.status == 404 {
            return Ok(false);
        }

        response.check_key(key)?;
        Ok(true)
    }

    /// Atomically deletes up to 10,000 distinct keys. Returns for each key whether it existed.
    ///
    /// # Errors
    /// Fails like [`Client::delete`].
    pub async fn delete_many(
        &self,
        keys: &[Key],
        idempotency: Option<&IdempotencyKey>,
    ) -> Result<Vec<bool>, ClientError> {
        let items: Vec<_> =
            keys.iter().map(|key| json!({"key": key.as_str(), "delete": true})).collect();
        let body = json!({ "items": items });

        let url = self.address.batch();
        let response = self
            .send(RetrySafety::of(idempotency), AcceptedStatus::Success, || {
                with_conditions(self.http.post(&url).json(&body), None, idempotency)
            })
            .await?;

        let results: Vec<WireDeletion> = response.json()?;
        if results.len() != keys.len() {
            return Err(ClientError::BadAnswer(format!(
                "{} keys were sent, but the response has {} results",
                keys.len(),
                results.len()
            )));
        }

        Ok(results.into_iter().map(|result| result.deleted).collect())
    }
}
