//! Selects the source of the AWS credentials from the environment, in the same order as the AWS
//! tools: static keys, web identity, container role and instance role. This module performs no I/O.

use object_store::aws::AmazonS3ConfigKey as Key;

use super::endpoint::{S3Endpoint, aws_host};
use crate::{aws_settings::AwsSettings, location::LocationError};

const METADATA_ENDPOINT: &str = "http://169.254.169.254";
const CONTAINER_ENDPOINT: &str = "http://169.254.170.2";
pub(super) const TOKEN: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN";
pub(super) const TOKEN_FILE: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
pub(super) const SET_KEYS_HINT: &str =
    "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; profiles in ~/.aws are not read";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CredentialSource {
    Keys,
    WebIdentity,
    Container,
    Instance,
}

/// What the variables say about the source of the credentials.
pub(super) enum Selection {
    Source(SelectedSource),
    /// The variables specify no complete source. The hint tells the operator what to set.
    Incomplete {
        hint: &'static str,
    },
}

/// A credential source with the URL that it queries and its settings.
pub(super) struct SelectedSource {
    pub(super) source: CredentialSource,
    pub(super) url: String,
    pub(super) settings: Vec<(Key, String)>,
}

/// Selects the first credential source for which variables are set.
pub(super) fn select_source(
    aws: &AwsSettings,
    endpoint: &S3Endpoint,
) -> Result<Selection, LocationError> {
    if let Some(keys) = static_keys(aws) {
        return Ok(keys);
    }
    if let Some(role) = web_identity(aws, endpoint)? {
        return Ok(role);
    }
    if let Some(role) = container_role(aws)? {
        return Ok(role);
    }
    instance_role(aws, endpoint)
}

fn static_keys(aws: &AwsSettings) -> Option<Selection> {
    let mut settings = match (aws.get("AWS_ACCESS_KEY_ID"), aws.get("AWS_SECRET_ACCESS_KEY")) {
        (Some(key_id), Some(secret)) => {
            vec![(Key::AccessKeyId, key_id.to_owned()), (Key::SecretAccessKey, secret.to_owned())]
        }
        (Some(_), None) => {
            let hint = "AWS_ACCESS_KEY_ID is set; set AWS_SECRET_ACCESS_KEY too";
            return Some(Selection::Incomplete { hint });
        }
        (None, Some(_)) => {
            let hint = "AWS_SECRET_ACCESS_KEY is set; set AWS_ACCESS_KEY_ID too";
            return Some(Selection::Incomplete { hint });
        }
        (None, None) => return None,
    };

    if let Some(token) = aws.get("AWS_SESSION_TOKEN") {
        settings.push((Key::Token, token.to_owned()));
    }
    // Static keys are not fetched from a service, so they have no URL.
    Some(selected(CredentialSource::Keys, "", settings))
}

fn web_identity(
    aws: &AwsSettings,
    endpoint: &S3Endpoint,
) -> Result<Option<Selection>, LocationError> {
    let Some(token_file) = aws.get("AWS_WEB_IDENTITY_TOKEN_FILE") else { return Ok(None) };
    let Some(role) = aws.get("AWS_ROLE_ARN") else { return Ok(None) };

    let sts_url = match aws.url(&["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"])? {
        Some(url) => url.into(),
        None => format!("https://{}", aws_host("sts", endpoint.initial_region())),
    };

    let mut settings = vec![
        (Key::WebIdentityTokenFile, token_file.to_owned()),
        (Key::RoleArn, role.to_owned()),
        (Key::StsEndpoint, sts_url.clone()),
    ];
    if let Some(session) = aws.get("AWS_ROLE_SESSION_NAME") {
        settings.push((Key::RoleSessionName, session.to_owned()));
    }
    Ok(Some(selected(CredentialSource::WebIdentity, &sts_url, settings)))
}

fn container_role(aws: &AwsSettings) -> Result<Option<Selection>, LocationError> {
    if let Some(path) = aws.get("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
        if !path.starts_with('/') || path.parse::<http::Uri>().is_err() {
            return Err(LocationError::new(
                "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI is not a valid path",
            ));
        }
        let settings = vec![(Key::ContainerCredentialsRelativeUri, path.to_owned())];
        return Ok(Some(selected(CredentialSource::Container, CONTAINER_ENDPOINT, settings)));
    }

    let Some(url) = aws.url(&["AWS_CONTAINER_CREDENTIALS_FULL_URI"])? else { return Ok(None) };
    if aws.first(&[TOKEN_FILE, TOKEN]).is_none() {
        let hint = "AWS_CONTAINER_CREDENTIALS_FULL_URI is set; set \
            AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE or AWS_CONTAINER_AUTHORIZATION_TOKEN too";
        return Ok(Some(Selection::Incomplete { hint }));
    }

    // The library requires a token file, so give it `/dev/null`. `RoleService` adds the token.
    let settings = vec![
        (Key::ContainerAuthorizationTokenFile, "/dev/null".into()),
        (Key::ContainerCredentialsFullUri, url.to_string()),
    ];
    Ok(Some(selected(CredentialSource::Container, url.as_str(), settings)))
}

fn instance_role(aws: &AwsSettings, endpoint: &S3Endpoint) -> Result<Selection, LocationError> {
    // Instance role credentials are useless outside AWS, so never send them to other storage unless
    // that is explicitly configured.
    let configured = aws.url(&["AWS_METADATA_ENDPOINT", "AWS_EC2_METADATA_SERVICE_ENDPOINT"])?;
    let url = match &configured {
        Some(url) => url.as_str(),
        None if endpoint.is_aws() => METADATA_ENDPOINT,
        None => return Ok(Selection::Incomplete { hint: SET_KEYS_HINT }),
    };
    if aws.flag("AWS_EC2_METADATA_DISABLED")? {
        return Ok(Selection::Incomplete { hint: SET_KEYS_HINT });
    }

    let settings = vec![(Key::MetadataEndpoint, url.trim_end_matches('/').to_owned())];
    Ok(selected(CredentialSource::Instance, url, settings))
}

fn selected(source: CredentialSource, url: &str, settings: Vec<(Key, String)>) -> Selection {
    Selection::Source(SelectedSource { source, url: url.to_owned(), settings })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(variables: &[(&str, &str)]) -> Result<(CredentialSource, String), &'static str> {
        let aws = AwsSettings::from_variables(|name| {
            Some(variables.iter().find(|(set, _)| *set == name)?.1.to_owned())
        });
        match select_source(&aws, &S3Endpoint::new("b", &aws).unwrap()).unwrap() {
            Selection::Source(choice) => Ok((choice.source, choice.url)),
            Selection::Incomplete { hint } => Err(hint),
        }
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
