//! A path in an S3 bucket as an `ObjectStore`. `object_store` makes the requests, reads the answers and retries. Each attempt passes
//! [`signer`], which knows region and credentials, and [`transport`], which has the time-outs.

mod bucket;
mod credentials;
mod encryption;
mod endpoint;
mod error_response;
mod role_service;
mod signer;
mod transport;

use std::time::Duration;

use object_store::{
    BackoffConfig, RetryConfig, aws::AmazonS3Builder, client::HttpClient, path::Path,
    prefix::PrefixStore,
};

use self::{
    bucket::BucketStore,
    credentials::Credentials,
    endpoint::Endpoint,
    signer::Signer,
    transport::{Connector, Transport},
};
use crate::{
    aws_settings::AwsSettings,
    failure::root_cause,
    location::{ArchiveLocation, LocationError},
};

/// Bridges a passing failure within a few seconds. Backoff over an outage is the caller's.
const RETRIES: RetryConfig = RetryConfig {
    backoff: BackoffConfig {
        init_backoff: Duration::from_millis(100),
        max_backoff: Duration::from_secs(1),
        base: 2.0,
    },
    max_retries: 4,
    // A long download is resumed too.
    retry_timeout: Duration::from_secs(24 * 3600),
};

pub(crate) fn open(
    location: &ArchiveLocation,
    bucket: &str,
    prefix: &Path,
    access: &AwsSettings,
) -> Result<BucketStore, LocationError> {
    let endpoint = Endpoint::new(bucket, access)?;
    let url = endpoint.bucket_url(endpoint.initial_region());
    let credentials = Credentials::new(location, access, &endpoint, RETRIES)?;
    let signer =
        Signer::new(location.clone(), endpoint, credentials, Transport::new(&url, access)?);
    let store = encryption::configure(AmazonS3Builder::new(), access)?
        .with_bucket_name(bucket)
        // The URL is then taken as it is.
        .with_virtual_hosted_style_request(true)
        .with_endpoint(url)
        .with_skip_signature(true)
        // Single deletions are free, all servers have them, and their refusals are statuses.
        .with_disable_bulk_delete(true)
        .with_retry(RETRIES)
        .with_http_connector(Connector(HttpClient::new(signer)))
        .build()
        .map_err(|error| {
            LocationError::new(format!("{location} can't be used: {}", root_cause(&error)))
        })?;
    Ok(BucketStore::new(location.clone(), PrefixStore::new(store, prefix.clone())))
}
