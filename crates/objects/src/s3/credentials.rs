//! Credentials: keys, or those of a role by web identity, of a container or of an instance, in the order of AWS's tools.
//! `object_store` fetches and renews those of roles.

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
    endpoint::{Endpoint, aws_host},
    role_service::{Overloaded, RoleService},
    transport::{Connector, Transport},
};
use crate::{
    access::Access,
    failure::{Failure, Fault, cause, root_cause},
    place::{Place, PlaceError},
};

const METADATA_ENDPOINT: &str = "http://169.254.169.254";
const CONTAINER_ENDPOINT: &str = "http://169.254.170.2";
const TOKEN_FILE: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
const SET_KEYS: &str =
    "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; profiles in ~/.aws are not read";

#[derive(Debug)]
pub(super) struct Credentials {
    place: Place,
    /// The error is advice. It is given at each request, since missing keys must not keep a server from starting again.
    provider: Result<(Source, AwsCredentialProvider), &'static str>,
    /// Whether the provider has ever returned credentials, which proves that this machine has a role.
    has_succeeded: AtomicBool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    Keys,
    WebIdentity,
    Container,
    Instance,
}

/// A source, the URL that it asks, and its settings.
struct Choice {
    source: Source,
    url: String,
    settings: Vec<(Key, String)>,
}

impl Credentials {
    pub(super) fn new(
        place: &Place,
        access: &Access,
        endpoint: &Endpoint,
        retries: RetryConfig,
    ) -> Result<Self, PlaceError> {
        let provider = match choose(access, endpoint)? {
            Ok(Choice { source, url, settings }) => {
                let uses_token_file =
                    settings.iter().any(|(key, _)| *key == Key::ContainerCredentialsFullUri);
                let token_file = access.get(TOKEN_FILE).filter(|_| uses_token_file).map(Into::into);
                let connector = Connector(HttpClient::new(RoleService {
                    transport: Transport::new(&url, access)?,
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
                        store.map_err(|error| PlaceError::new(root_cause(&error)))?.credentials(),
                    ),
                ))
            }
            Err(advice) => Err(advice),
        };
        Ok(Self { place: place.clone(), provider, has_succeeded: false.into() })
    }

    pub(super) async fn get(&self) -> Result<Arc<AwsCredential>, Failure> {
        let none = |advice: &str| format!("no credentials for {}: {advice}", self.place);
        let (source, provider) =
            self.provider.as_ref().map_err(|advice| Failure::wrong(none(advice)))?;
        let credential = provider.get_credential().await.map_err(|error| {
            let is_overloaded = cause::<Overloaded>(&error).is_some();
            let fault = if is_overloaded {
                Fault::Unreachable
            } else {
                cause::<Failure>(&error).map_or(Fault::Wrong, |failure| failure.fault)
            };
            let cause = root_cause(&error);
            match source {
                // If the metadata service has never responded, this machine is probably not an EC2 instance.
                Source::Instance if is_overloaded || self.has_succeeded.load(Ordering::Relaxed) => {
                    Failure::unreachable(none(&format!(
                        "the instance metadata service is unavailable: {cause}"
                    )))
                }
                Source::Keys | Source::Instance => Failure::wrong(none(SET_KEYS)),
                Source::WebIdentity => Failure {
                    fault,
                    message: none(&format!("AWS_ROLE_ARN can't be assumed: {cause}")),
                },
                Source::Container => Failure {
                    fault,
                    message: none(&format!("the container's role can't be had: {cause}")),
                },
            }
        })?;
        self.has_succeeded.store(true, Ordering::Relaxed);
        // They become headers.
        if credential
            .key_id
            .bytes()
            .chain(credential.token.iter().flat_map(|token| token.bytes()))
            .all(|byte| byte.is_ascii_graphic())
        {
            Ok(credential)
        } else {
            Err(Failure::wrong(none(
                "AWS_ACCESS_KEY_ID or AWS_SESSION_TOKEN has a space or an invisible character; copy it again",
            )))
        }
    }
}

/// The source that the variables name, or advice where they name none. No I/O.
fn choose(
    access: &Access,
    endpoint: &Endpoint,
) -> Result<Result<Choice, &'static str>, PlaceError> {
    let settings = |pairs: &[(Key, &str)]| -> Vec<_> {
        pairs.iter().filter_map(|(key, name)| Some((*key, access.get(name)?.into()))).collect()
    };
    let chosen =
        |source, url: &str, settings| Ok(Ok(Choice { source, url: url.to_owned(), settings }));
    let url = |names: &[&'static str]| Ok::<_, PlaceError>(access.url(names)?.map(String::from));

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
                Source::Keys,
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
        let sts =
            sts.unwrap_or_else(|| format!("https://{}", aws_host("sts", endpoint.first_region())));
        let session = settings(&[(Key::RoleSessionName, "AWS_ROLE_SESSION_NAME")]);
        return chosen(
            Source::WebIdentity,
            &sts,
            [role, session, vec![(Key::StsEndpoint, sts.clone())]].concat(),
        );
    }
    if let Some(path) = access.get("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
        if !path.starts_with('/') || path.parse::<http::Uri>().is_err() {
            return Err(PlaceError::new("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI is no path"));
        }
        return chosen(
            Source::Container,
            CONTAINER_ENDPOINT,
            vec![(Key::ContainerCredentialsRelativeUri, path.to_owned())],
        );
    }
    if let Some(full) = url(&["AWS_CONTAINER_CREDENTIALS_FULL_URI"])? {
        if access.get(TOKEN_FILE).is_none() {
            return Ok(Err(
                "AWS_CONTAINER_CREDENTIALS_FULL_URI is set; set AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE too",
            ));
        }
        // The library requires a token file, but `RoleService` reads the real one.
        let settings = vec![
            (Key::ContainerAuthorizationTokenFile, "/dev/null".into()),
            (Key::ContainerCredentialsFullUri, full.clone()),
        ];
        return chosen(Source::Container, &full, settings);
    }
    // An instance's role means nothing to other storage, and must not be sent there unasked.
    let metadata = url(&["AWS_METADATA_ENDPOINT", "AWS_EC2_METADATA_SERVICE_ENDPOINT"])?;
    match metadata.as_deref().or(endpoint.is_aws().then_some(METADATA_ENDPOINT)) {
        Some(url) if !access.flag("AWS_EC2_METADATA_DISABLED")? => chosen(
            Source::Instance,
            url,
            vec![(Key::MetadataEndpoint, url.trim_end_matches('/').to_owned())],
        ),
        _ => Ok(Err(SET_KEYS)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(variables: &[(&str, &str)]) -> Result<(Source, String), &'static str> {
        let access = Access::from_variables(|name| {
            Some(variables.iter().find(|(set, _)| *set == name)?.1.to_owned())
        });
        choose(&access, &Endpoint::new("b", &access).unwrap())
            .unwrap()
            .map(|choice| (choice.source, choice.url))
    }

    #[test]
    fn the_metadata_address_is_chosen_at_aws_alone_and_only_without_keys() {
        let instance = Ok((Source::Instance, METADATA_ENDPOINT.into()));
        assert_eq!(chosen(&[]), instance);
        assert_eq!(
            chosen(&[("AWS_ENDPOINT_URL", "https://s3.dualstack.eu-west-1.amazonaws.com")]),
            instance
        );
        assert_eq!(
            chosen(&[("AWS_ENDPOINT_URL", "https://s3.amazonaws.com.storage.test")]),
            Err(SET_KEYS)
        );
        assert_eq!(chosen(&[("AWS_EC2_METADATA_DISABLED", "true")]), Err(SET_KEYS));
        assert_eq!(
            chosen(&[("AWS_ACCESS_KEY_ID", "k"), ("AWS_SECRET_ACCESS_KEY", "s")]),
            Ok((Source::Keys, String::new()))
        );
        assert!(
            chosen(&[("AWS_ACCESS_KEY_ID", "k")])
                .unwrap_err()
                .contains("set AWS_SECRET_ACCESS_KEY")
        );
    }

    #[test]
    fn web_identity_comes_before_the_role_of_a_container() {
        let container = ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/v2/credentials/1");
        assert_eq!(chosen(&[container]), Ok((Source::Container, CONTAINER_ENDPOINT.into())));
        let variables = [
            container,
            ("AWS_WEB_IDENTITY_TOKEN_FILE", "/token"),
            ("AWS_ROLE_ARN", "arn"),
            ("AWS_REGION", "eu-west-1"),
        ];
        assert_eq!(
            chosen(&variables),
            Ok((Source::WebIdentity, "https://sts.eu-west-1.amazonaws.com".into()))
        );
    }
}
