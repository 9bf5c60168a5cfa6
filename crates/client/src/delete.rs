//! Deletes a single key.

use kvstore_types::{Condition, IdempotencyKey, Key};

use crate::{
    Client, ClientError,
    put::with_conditions,
    send::{AcceptedStatus, RetrySafety},
};

/// Options for [`Client::delete`].
#[derive(Debug, Clone, Default)]
pub struct DeleteOptions {
    /// The precondition that the key must satisfy.
    pub condition: Option<Condition>,
    /// An idempotency key, which makes retries safe. The client then retries automatically.
    pub idempotency: Option<IdempotencyKey>,
}

impl Client {
    /// Deletes a key. Returns `false` if the key did not exist.
    ///
    /// # Errors
    /// See [`ClientError`]. [`ClientError::outcome`] reports whether the delete may have been
    /// applied.
    pub async fn delete(&self, key: &Key, options: &DeleteOptions) -> Result<bool, ClientError> {
        let url = self.address.key(key, &[]);
        let build = || {
            with_conditions(self.http.delete(&url), options.condition, options.idempotency.as_ref())
        };
        let response = self
            .send(RetrySafety::of(options.idempotency.as_ref()), AcceptedStatus::KeyNotFound, build)
            .await?;
        if response.status == 404 {
            return Ok(false);
        }
        response.check_key(key)?;
        Ok(true)
    }
}
