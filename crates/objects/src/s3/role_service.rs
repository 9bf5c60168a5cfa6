//! Sends the HTTP requests with which `object_store` fetches the credentials of a role.
//!
//! This layer corrects two behaviors of that library. It panics if a container's token file ends
//! with a newline, and its errors do not distinguish an overloaded credential service from one that
//! rejects the request.

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use http::{HeaderValue, StatusCode, header::AUTHORIZATION};
use object_store::client::{HttpError, HttpRequest, HttpResponse, HttpService};

use super::{
    credential_source::{TOKEN, TOKEN_FILE},
    transport::{S3Transport, non_retryable, retryable},
};
use crate::{aws_settings::AwsSettings, failure::StorageFailure, location::LocationError};

#[derive(Debug)]
pub(super) struct RoleService {
    pub(super) transport: S3Transport,
    pub(super) token: Option<ContainerToken>,
}

/// The token with which a container asks for its credentials.
#[derive(Debug)]
pub(super) enum ContainerToken {
    /// The file is read for every request, because the platform rotates the token.
    File(PathBuf),
    Fixed(HeaderValue),
}

impl ContainerToken {
    /// As in the AWS tools, the file takes precedence.
    pub(super) fn from_settings(aws: &AwsSettings) -> Result<Option<Self>, LocationError> {
        if let Some(path) = aws.get(TOKEN_FILE) {
            return Ok(Some(Self::File(path.into())));
        }
        let Some(token) = aws.get(TOKEN) else { return Ok(None) };

        let mut value = HeaderValue::from_str(token)
            .map_err(|_| LocationError::new(format!("{TOKEN} must contain a single line")))?;
        value.set_sensitive(true);
        Ok(Some(Self::Fixed(value)))
    }
}

/// Marks a failure in which the credential service responded that it is temporarily unavailable.
#[derive(Debug, thiserror::Error)]
#[error("the credential service responded with {0}")]
pub(super) struct CredentialServiceOverloaded(StatusCode);

#[async_trait]
impl HttpService for RoleService {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if let Some(token) = &self.token {
            let token = match token {
                ContainerToken::File(path) => read_token(path).await?,
                ContainerToken::Fixed(value) => value.clone(),
            };
            request.headers_mut().insert(AUTHORIZATION, token);
        }

        let response = self.transport.call(request).await?;
        let status = response.status();
        if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            return Err(retryable(CredentialServiceOverloaded(status)));
        }
        Ok(response)
    }
}

async fn read_token(path: &Path) -> Result<HeaderValue, HttpError> {
    let file = path.to_owned();
    let token = tokio::task::spawn_blocking(move || kvstore_text::read_text(&file))
        .await
        .unwrap_or_else(|error| Err(error.into()))
        .map_err(|error| token_file_error(path, &format!("cannot be read: {error}")))?;

    HeaderValue::from_str(token.trim())
        .map_err(|_| token_file_error(path, "must contain a single line"))
}

fn token_file_error(path: &Path, reason: &str) -> HttpError {
    let message = format!("the token file {} {reason}", path.display());
    non_retryable(StorageFailure::misconfigured(message))
}
