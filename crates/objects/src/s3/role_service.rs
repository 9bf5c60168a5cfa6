//! Sends the HTTP requests with which `object_store` fetches the credentials of a role.
//!
//! This layer corrects two behaviors of that library. It panics if a container's token file ends
//! with a newline, and its errors do not distinguish an overloaded credential service from one that
//! rejects the request.

use std::path::PathBuf;

use async_trait::async_trait;
use http::{HeaderValue, StatusCode, header::AUTHORIZATION};
use object_store::client::{HttpError, HttpRequest, HttpResponse, HttpService};

use super::transport::{S3Transport, non_retryable, retryable};
use crate::failure::StorageFailure;

#[derive(Debug)]
pub(super) struct RoleService {
    pub(super) transport: S3Transport,
    /// A container's token file. It is read for every request, because the platform rotates the
    /// token.
    pub(super) token_file: Option<PathBuf>,
}

/// Marks a failure in which the credential service responded that it is temporarily unavailable.
#[derive(Debug, thiserror::Error)]
#[error("the credential service responded with {0}")]
pub(super) struct CredentialServiceOverloaded(StatusCode);

#[async_trait]
impl HttpService for RoleService {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if let Some(path) = &self.token_file {
            let unusable = |reason: &str| {
                non_retryable(StorageFailure::misconfigured(format!(
                    "the token file {} {reason}",
                    path.display()
                )))
            };
            let file = path.clone();
            let token = tokio::task::spawn_blocking(move || kvstore_text::read_text(&file))
                .await
                .unwrap_or_else(|error| Err(error.into()))
                .map_err(|error| unusable(&format!("cannot be read: {error}")))?;
            let token = HeaderValue::from_str(token.trim());
            request
                .headers_mut()
                .insert(AUTHORIZATION, token.map_err(|_| unusable("must contain a single line"))?);
        }

        let response = self.transport.call(request).await?;
        let status = response.status();
        if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            return Err(retryable(CredentialServiceOverloaded(status)));
        }
        Ok(response)
    }
}
