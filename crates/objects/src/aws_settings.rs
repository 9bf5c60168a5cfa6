//! The standard AWS environment variables for keys, roles, endpoint and region. The caller supplies
//! their values, because this module must not read the environment itself.

use std::{collections::BTreeMap, fmt};

use url::Url;

use crate::location::LocationError;

const VARIABLES: &[&str] = &[
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
    "AWS_ENDPOINT_URL_STS",
    "AWS_VIRTUAL_HOSTED_STYLE_REQUEST",
    "AWS_CA_BUNDLE",
    "AWS_SERVER_SIDE_ENCRYPTION",
    "AWS_SSE_KMS_KEY_ID",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_ROLE_ARN",
    "AWS_ROLE_SESSION_NAME",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    "AWS_METADATA_ENDPOINT",
    "AWS_EC2_METADATA_SERVICE_ENDPOINT",
    "AWS_EC2_METADATA_DISABLED",
    "https_proxy",
    "HTTPS_PROXY",
    "no_proxy",
    "NO_PROXY",
];

/// The connection settings and credentials for object storage. A directory does not use them.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct AwsSettings(BTreeMap<&'static str, String>);

impl AwsSettings {
    /// Collects the variables from `lookup`. Surrounding whitespace is trimmed, such as a carriage
    /// return from a file written on Windows, and an empty variable counts as unset.
    /// [`open`](crate::open) validates the values.
    pub fn from_variables(lookup: impl Fn(&str) -> Option<String>) -> Self {
        let values =
            VARIABLES.iter().filter_map(|&name| Some((name, lookup(name)?.trim().to_owned())));
        Self(values.filter(|(_, value)| !value.is_empty()).collect())
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        assert!(VARIABLES.contains(&name), "{name} is missing from VARIABLES");
        self.0.get(name).map(String::as_str)
    }

    /// Returns the name and value of the first variable in `names` that is set.
    pub(crate) fn first(&self, names: &[&'static str]) -> Option<(&'static str, &str)> {
        names.iter().find_map(|&name| Some((name, self.get(name)?)))
    }

    pub(crate) fn flag(&self, name: &str) -> Result<bool, LocationError> {
        match self.get(name).map(str::to_ascii_lowercase).as_deref() {
            Some("true" | "1" | "yes" | "on") => Ok(true),
            Some("false" | "0" | "no" | "off") | None => Ok(false),
            Some(other) => {
                Err(LocationError::new(format!("{name} is {other:?}; use true or false")))
            }
        }
    }

    /// Parses the first variable in `names` that is set as a URL.
    pub(crate) fn url(&self, names: &[&'static str]) -> Result<Option<Url>, LocationError> {
        let Some((name, text)) = self.first(names) else { return Ok(None) };

        match Url::parse(text) {
            Ok(url) if is_http_url_without_credentials(&url) => Ok(Some(url)),
            _ => Err(LocationError::new(format!(
                "{name} is not a valid URL; use https://HOST or http://HOST:PORT, without a \
                 password"
            ))),
        }
    }
}

/// Shows only the variable names, because even a URL can contain a password.
impl fmt::Debug for AwsSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AwsSettings").field(&self.0.keys()).finish()
    }
}

fn is_http_url_without_credentials(url: &Url) -> bool {
    let has_credentials = url.authority().contains('@');
    // Requests are built with `http::Uri`, which rejects some text that `Url` accepts.
    let is_valid_uri = url.as_str().parse::<http::Uri>().is_ok();
    matches!(url.scheme(), "http" | "https") && !has_credentials && is_valid_uri
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_shows_no_value() {
        let shown = format!("{:?}", AwsSettings::from_variables(|_| Some("hidden".into())));
        assert!(shown.contains("AWS_SECRET_ACCESS_KEY") && !shown.contains("hidden"), "{shown}");
    }
}
