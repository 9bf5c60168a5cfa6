//! Provides the credentials for each S3 request, and explains to the operator why there are none.
//! `credential_source.rs` selects their source, and `object_store` fetches and renews them.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use object_store::{
    RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential, AwsCredentialProvider},
    client::HttpClient,
};

use super::{
    credential_source::{
        CredentialSource, SET_KEYS_HINT, SelectedSource, Selection, select_source,
    },
    endpoint::S3Endpoint,
    role_service::{ContainerToken, CredentialServiceOverloaded, RoleService},
    transport::{S3Transport, SharedClientConnector},
};
use crate::{
    aws_settings::AwsSettings,
    failure::{StorageErrorKind, StorageFailure, cause, root_cause},
    location::{ArchiveLocation, LocationError},
};

#[derive(Debug)]
pub(super) struct Credentials {
    location: ArchiveLocation,
    provider: Provider,
    /// Whether the provider has ever returned credentials, which proves that this machine has a
    /// role.
    has_succeeded: AtomicBool,
}

#[derive(Debug)]
enum Provider {
    Configured(CredentialSource, AwsCredentialProvider),
    /// The hint is reported on each request instead of at startup, because missing keys must not
    /// prevent a server from restarting.
    Missing {
        hint: &'static str,
    },
}

impl Credentials {
    pub(super) fn new(
        location: &ArchiveLocation,
        aws: &AwsSettings,
        endpoint: &S3Endpoint,
        retries: RetryConfig,
    ) -> Result<Self, LocationError> {
        let provider = match select_source(aws, endpoint)? {
            Selection::Source(selected) => Provider::Configured(
                selected.source,
                selected.into_provider(aws, endpoint, retries)?,
            ),
            Selection::Incomplete { hint } => Provider::Missing { hint },
        };

        Ok(Self { location: location.clone(), provider, has_succeeded: false.into() })
    }

    pub(super) async fn get(&self) -> Result<Arc<AwsCredential>, StorageFailure> {
        let (source, provider) = match &self.provider {
            Provider::Configured(source, provider) => (source, provider),
            Provider::Missing { hint } => {
                return Err(self.failure(StorageErrorKind::Misconfigured, hint));
            }
        };

        let credential =
            provider.get_credential().await.map_err(|error| self.explain(*source, &error))?;
        self.has_succeeded.store(true, Ordering::Relaxed);

        // These values are sent in HTTP headers.
        let token = credential.token.as_deref().unwrap_or_default();
        if !credential.key_id.bytes().chain(token.bytes()).all(|byte| byte.is_ascii_graphic()) {
            return Err(self.failure(
                StorageErrorKind::Misconfigured,
                "AWS_ACCESS_KEY_ID or AWS_SESSION_TOKEN contains a space or an invisible \
                 character; copy it again",
            ));
        }

        Ok(credential)
    }

    /// Converts an error of the provider to a failure with advice for the operator.
    fn explain(&self, source: CredentialSource, error: &object_store::Error) -> StorageFailure {
        let is_overloaded = cause::<CredentialServiceOverloaded>(error).is_some();
        let kind = if is_overloaded {
            StorageErrorKind::Unreachable
        } else {
            cause::<StorageFailure>(error)
                .map_or(StorageErrorKind::Misconfigured, |failure| failure.kind)
        };
        let cause = root_cause(error);

        // Report an outage of the metadata service only if that service is known to exist. If it
        // has never responded, this machine is probably not an EC2 instance, so ask for keys
        // instead.
        let has_responded = is_overloaded || self.has_succeeded.load(Ordering::Relaxed);

        match source {
            CredentialSource::Keys => self.failure(StorageErrorKind::Misconfigured, SET_KEYS_HINT),
            CredentialSource::Instance => {
                if has_responded {
                    let reason = format!("the instance metadata service is unavailable: {cause}");
                    self.failure(StorageErrorKind::Unreachable, &reason)
                } else {
                    self.failure(StorageErrorKind::Misconfigured, SET_KEYS_HINT)
                }
            }
            CredentialSource::WebIdentity => {
                self.failure(kind, &format!("cannot assume the role in AWS_ROLE_ARN: {cause}"))
            }
            CredentialSource::Container => {
                let reason = format!("cannot get credentials for the container's role: {cause}");
                self.failure(kind, &reason)
            }
        }
    }

    fn failure(&self, kind: StorageErrorKind, reason: &str) -> StorageFailure {
        StorageFailure { kind, message: format!("no credentials for {}: {reason}", self.location) }
    }
}

impl SelectedSource {
    /// Builds an `object_store` client with these settings and returns its credential provider.
    fn into_provider(
        self,
        aws: &AwsSettings,
        endpoint: &S3Endpoint,
        retries: RetryConfig,
    ) -> Result<AwsCredentialProvider, LocationError> {
        let uses_token =
            self.settings.iter().any(|(key, _)| *key == Key::ContainerCredentialsFullUri);
        let token = if uses_token { ContainerToken::from_settings(aws)? } else { None };
        let service = RoleService { transport: S3Transport::new(&self.url, aws)?, token };

        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(endpoint.bucket())
            .with_retry(retries)
            .with_http_connector(SharedClientConnector(HttpClient::new(service)));
        for (key, value) in self.settings {
            builder = builder.with_config(key, value);
        }

        let store = builder.build().map_err(|error| LocationError::new(root_cause(&error)))?;
        Ok(Arc::clone(store.credentials()))
    }
}
