//! An `ObjectStore` for a path in an S3 bucket. The `object_store` crate builds the requests,
//! parses the responses and retries. Each attempt passes through [`signer`], which handles the
//! region and credentials, and [`transport`], which enforces the timeouts.

mod bucket;
mod credential_source;
mod credentials;
mod diagnosis;
mod encryption;
mod endpoint;
mod error_response;
mod http_client;
mod role_service;
mod signature;
mod signer;
mod stall_detector;
mod transport;

use std::time::Duration;

use object_store::{
    BackoffConfig, RetryConfig, aws::AmazonS3Builder, client::HttpClient, path::Path,
    prefix::PrefixStore,
};

use self::{
    bucket::BucketStore,
    credentials::Credentials,
    endpoint::S3Endpoint,
    signer::RequestSigner,
    transport::{S3Transport, SharedClientConnector},
};
use crate::{
    aws_settings::AwsSettings,
    failure::root_cause,
    location::{ArchiveLocation, LocationError},
};

/// Retries transient failures for a few seconds. The caller is responsible for backing off during a
/// longer outage.
const RETRIES: RetryConfig = RetryConfig {
    backoff: BackoffConfig {
        init_backoff: Duration::from_millis(100),
        max_backoff: Duration::from_secs(1),
        base: 2.0,
    },
    max_retries: 4,
    // This timeout must be longer than any download, because the library does not resume an
    // interrupted download once the timeout has elapsed.
    retry_timeout: Duration::from_secs(24 * 3600),
};

pub(crate) fn open(
    location: &ArchiveLocation,
    bucket: &str,
    prefix: &Path,
    aws: &AwsSettings,
) -> Result<BucketStore, LocationError> {
    let endpoint = S3Endpoint::new(bucket, aws)?;
    let url = endpoint.bucket_url(endpoint.initial_region());

    let credentials = Credentials::new(location, aws, &endpoint, RETRIES)?;
    let transport = S3Transport::new(&url, aws)?;
    let signer = RequestSigner::new(location.clone(), endpoint, credentials, transport);

    let store = encryption::configure(AmazonS3Builder::new(), aws)?
        .with_bucket_name(bucket)
        // This makes the library use the endpoint URL unchanged.
        .with_virtual_hosted_style_request(true)
        .with_endpoint(url)
        // `RequestSigner` signs each attempt instead.
        .with_skip_signature(true)
        // Single deletes are free, work on all servers, and report failures as HTTP statuses.
        .with_disable_bulk_delete(true)
        .with_retry(RETRIES)
        .with_http_connector(SharedClientConnector(HttpClient::new(signer)))
        .build()
        .map_err(|error| {
            LocationError::new(format!("cannot use {location}: {}", root_cause(&error)))
        })?;

    Ok(BucketStore::new(location.clone(), PrefixStore::new(store, prefix.clone())))
}
