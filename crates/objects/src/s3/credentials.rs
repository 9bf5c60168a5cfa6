//! Resolves credentials in the same order as the AWS tools: static keys, web identity, container
//! role and instance role. `object_store` fetches and renews role credentials.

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
    endpoint::{S3Endpoint, aws_host},
    role_service::{CredentialServiceOverloaded, RoleService},
    transport::{S3Transport, SharedClientConnector},
};
use crate::{
    aws_settings::AwsSettings,
    failure::{StorageErrorKind, StorageFailure, cause, root_cause},
    location::{ArchiveLocation, LocationError},
};

const METADATA_ENDPOINT: &str = "http://169.254.169.254";
const CONTAINER_ENDPOINT: &str = "http://169.254.170.2";
const TOKEN_FILE: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
const SET_KEYS_HINT: &str =
    "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; profiles in ~/.aws are not read";

#[derive(Debug)]
pub(super) struct Credentials {
    location: ArchiveLocation,
    /// `Err` holds a hint for the operator. It is reported on each request instead of at startup,
    /// because missing keys must not prevent a server from restarting.
    provider: Result<(CredentialSource, AwsCredentialProvider), &'static str>,
    /// Whether the provider has ever returned credentials, which proves that this machine has a
    /// role.
    has_succeeded: AtomicBool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CredentialSource {
    Keys,
    WebIdentity,
    Container,
    Instance,
}

/// A credential source with the URL that it queries and its settings.
struct SelectedSource {
    source: CredentialSource,
    url: String,
    settings: Vec<(Key, String)>,
}

impl Credentials {
    pub(super) fn new(
        location: &ArchiveLocation,
        aws: &AwsSettings,
        endpoint: &S3Endpoint,
        retries: RetryConfig,
    ) -> Result<Self, LocationError> {
        let provider = match select_source(aws, endpoint)? {
            Ok(SelectedSource { source, url, settings }) => {
                let uses_token_file =
                    settings.iter().any(|(key, _)| *key == Key::ContainerCredentialsFullUri);
                let token_file = aws.get(TOKEN_FILE).filter(|_| uses_token_file).map(Into::into);
                let connector = SharedClientConnector(HttpClient::new(RoleService {
                    transport: S3Transport::new(&url, aws)?,
                    token_file,
                }));
                let builder = AmazonS3Builder::new()
                    .with_bucket_name(endpoint.bucket())
                    .with_retry(retries)
                    .with_http_connector(connector);
                let store = settings
                    .into_iter()
                    .fold(builder, |builder, (key, value)| builder.with_config(key, value))
                    .build();
                Ok((
                    source,
                    Arc::clone(
                        store
                            .map_err(|error| LocationError::new(root_cause(&error)))?
                            .credentials(),
                    ),
                ))
            }
            Err(advice) => Err(advice),
        };

        Ok(Self { location: location.clone(), provider, has_succeeded: false.into() })
    }

    pub(super) async fn get(&self) -> Result<Arc<AwsCredential>, StorageFailure> {
        let no_credentials =
            |advice: &str| format!("no credentials for {}: {advice}", self.location);
        let (source, provider) = self
            .provider
            .as_ref()
            .map_err(|advice| StorageFailure::misconfigured(no_credentials(advice)))?;
        let credential = provider.get_credential().await.map_err(|error| {
            let is_overloaded = cause::<CredentialServiceOverloaded>(&error).is_some();
            let kind = if is_overloaded {
                StorageErrorKind::Unreachable
            } else {
                cause::<StorageFailure>(&error)
                    .map_or(StorageErrorKind::Misconfigured, |failure| failure.kind)
            };
            let cause = root_cause(&error);
            match source {
                // Report an outage only if the metadata service is known to exist. If it has never
                // responded, this machine is probably not an EC2 instance, and the next arm asks
                // for keys instead.
                CredentialSource::Instance
                    if is_overloaded || self.has_succeeded.load(Ordering::Relaxed) =>
                {
                    StorageFailure::unreachable(no_credentials(&format!(
                        "the instance metadata service is unavailable: {cause}"
                    )))
                }
                CredentialSource::Keys | CredentialSource::Instance => {
                    StorageFailure::misconfigured(no_credentials(SET_KEYS_HINT))
                }
                CredentialSource::WebIdentity => StorageFailure {
                    kind,
                    message: no_credentials(&format!(
                        "cannot assume the role in AWS_ROLE_ARN: {cause}"
                    )),
                },
                CredentialSource::Container => StorageFailure {
                    kind,
                    message: no_credentials(&format!(
                        "cannot get credentials for the container's role: {cause}"
                    )),
                },
            }
        })?;
        self.has_succeeded.store(true, Ordering::Relaxed);

        // These values are sent in HTTP headers.
        if credential
            .key_id
            .bytes()
            .chain(credential.token.iter().flat_map(|token| token.bytes()))
            .all(|byte| byte.is_ascii_graphic())
        {
            Ok(credential)
        } else {
            Err(StorageFailure::misconfigured(no_credentials(
                "AWS_ACCESS_KEY_ID or AWS_SESSION_TOKEN contains a space or an invisible \
                 character; copy it again",
            )))
        }
    }
}

/// Selects the credential source from the variables, or returns a hint if they specify none.
/// Performs no I/O.
fn select_source(
    aws: &AwsSettings,
    endpoint: &S3Endpoint,
) -> Result<Result<SelectedSource, &'static str>, LocationError> {
    let settings = |pairs: &[(Key, &str)]| -> Vec<_> {
        pairs.iter().filter_map(|(key, name)| Some((*key, aws.get(name)?.into()))).collect()
    };
    let chosen = |source, url: &str, settings| {
        Ok(Ok(SelectedSource { source, url: url.to_owned(), settings }))
    };
    let url = |names: &[&'static str]| Ok::<_, LocationError>(aws.url(names)?.map(String::from));

    let keys = settings(&[
        (Key::AccessKeyId, "AWS_ACCESS_KEY_ID"),
        (Key::SecretAccessKey, "AWS_SECRET_ACCESS_KEY"),
    ]);
    match keys.as_slice() {
        [] => {}
        [(Key::AccessKeyId, _)] => {
            return Ok(Err("AWS_ACCESS_KEY_ID is set; set AWS_SECRET_ACCESS_KEY too"));
        }
        [_] => return Ok(Err("AWS_SECRET_ACCESS_KEY is set; set AWS_ACCESS_KEY_ID too")),
        _ => {
            return chosen(
                CredentialSource::Keys,
                "",
                [keys, settings(&[(Key::Token, "AWS_SESSION_TOKEN")])].concat(),
            );
        }
    }
    let role = settings(&[
        (Key::WebIdentityTokenFile, "AWS_WEB_IDENTITY_TOKEN_FILE"),
        (Key::RoleArn, "AWS_ROLE_ARN"),
    ]);
    if role.len() == 2 {
        let sts = url(&["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"])?;
        let sts = sts
            .unwrap_or_else(|| format!("https://{}", aws_host("sts", endpoint.initial_region())));
        let session = settings(&[(Key::RoleSessionName, "AWS_ROLE_SESSION_NAME")]);
        return chosen(
            CredentialSource::WebIdentity,
            &sts,
            [role, session, vec![(Key::StsEndpoint, sts.clone())]].concat(),
        );
    }
    if let Some(path) = aws.get("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
        if !path.starts_with('/') || path.parse::<http::Uri>().is_err() {
            return Err(LocationError::new(
                "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI is not a valid path",
            ));
        }
        return chosen(
            CredentialSource::Container,
            CONTAINER_ENDPOINT,
            vec![(Key::ContainerCredentialsRelativeUri, path.to_owned())],
        );
    }
    if let Some(full) = url(&["AWS_CONTAINER_CREDENTIALS_FULL_URI"])? {
        if aws.get(TOKEN_FILE).is_none() {
            return Ok(Err("AWS_CONTAINER_CREDENTIALS_FULL_URI is set; set \
                AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE too"));
        }
        // The library requires a token file, so give it `/dev/null`. `RoleService` reads the real
        // file.
        let settings = vec![
            (Key::ContainerAuthorizationTokenFile, "/dev/null".into()),
            (Key::ContainerCredentialsFullUri, full.clone()),
        ];
        return chosen(CredentialSource::Container, &full, settings);
    }
    // Instance role credentials are useless outside AWS, so never send them to other storage unless
    // that is explicitly configured.
    let metadata = url(&["AWS_METADATA_ENDPOINT", "AWS_EC2_METADATA_SERVICE_ENDPOINT"])?;
    match metadata.as_deref().or(endpoint.is_aws().then_some(METADATA_ENDPOINT)) {
        Some(url) if !aws.flag("AWS_EC2_METADATA_DISABLED")? => chosen(
            CredentialSource::Instance,
            url,
            vec![(Key::MetadataEndpoint, url.trim_end_matches('/').to_owned())],
        ),
        _ => Ok(Err(SET_KEYS_HINT)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(variables: &[(&str, &str)]) -> Result<(CredentialSource, String), &'static str> {
        let aws = AwsSettings::from_variables(|name| {
            Some(variables.iter().find(|(set, _)| *set == name)?.1.to_owned())
        });
        select_source(&aws, &S3Endpoint::new("b", &aws).unwrap())
            .unwrap()
            .map(|choice| (choice.source, choice.url))
    }

    #[test]
    fn metadata_service_is_selected_only_on_aws_without_keys() {
        let instance = Ok((CredentialSource::Instance, METADATA_ENDPOINT.into()));
        assert_eq!(chosen(&[]), instance);
        assert_eq!(
            chosen(&[("AWS_ENDPOINT_URL", "https://s3.dualstack.eu-west-1.amazonaws.com")]),
            instance
        );
        assert_eq!(
            chosen(&[("AWS_ENDPOINT_URL", "https://s3.amazonaws.com.storage.test")]),
            Err(SET_KEYS_HINT)
        );
        assert_eq!(chosen(&[("AWS_EC2_METADATA_DISABLED", "true")]), Err(SET_KEYS_HINT));
        assert_eq!(
            chosen(&[("AWS_ACCESS_KEY_ID", "k"), ("AWS_SECRET_ACCESS_KEY", "s")]),
            Ok((CredentialSource::Keys, String::new()))
        );
        assert!(
            chosen(&[("AWS_ACCESS_KEY_ID", "k")])
                .unwrap_err()
                .contains("set AWS_SECRET_ACCESS_KEY")
        );
    }

    #[test]
    fn web_identity_takes_precedence_over_container_role() {
        let container = ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/v2/credentials/1");
        assert_eq!(
            chosen(&[container]),
            Ok((CredentialSource::Container, CONTAINER_ENDPOINT.into()))
        );
        let variables = [
            container,
            ("AWS_WEB_IDENTITY_TOKEN_FILE", "/token"),
            ("AWS_ROLE_ARN", "arn"),
            ("AWS_REGION", "eu-west-1"),
        ];
        assert_eq!(
            chosen(&variables),
            Ok((CredentialSource::WebIdentity, "https://sts.eu-west-1.amazonaws.com".into()))
        );
    }
}
