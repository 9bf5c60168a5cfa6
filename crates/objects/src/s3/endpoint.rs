//! Builds the URL of a bucket from the variables and a region. This module performs no I/O.

use url::{Position, Url};

use crate::{aws_settings::AwsSettings, location::LocationError};

/// The region to try if none is configured. If the bucket is elsewhere, the server's response
/// identifies its actual region.
const DEFAULT_REGION: &str = "us-east-1";
const REGION_BYTES_MAX: usize = 63;

#[derive(Debug)]
pub(super) struct S3Endpoint {
    bucket: String,
    /// `None` for AWS itself.
    custom: Option<Url>,
    is_virtual_hosted: bool,
    /// The name and value of the variable that sets the region.
    region: Option<(&'static str, String)>,
}

impl S3Endpoint {
    pub(super) fn new(bucket: &str, aws: &AwsSettings) -> Result<Self, LocationError> {
        let region = aws.first(&["AWS_REGION", "AWS_DEFAULT_REGION"]);
        if let Some((name, value)) = region
            && !is_region(value)
        {
            return Err(LocationError::new(format!(
                "{name} is {value:?}; use a region such as eu-central-1, or unset the variable"
            )));
        }

        let endpoint = Self {
            bucket: bucket.to_owned(),
            custom: aws.url(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"])?,
            is_virtual_hosted: aws.flag("AWS_VIRTUAL_HOSTED_STYLE_REQUEST")?,
            region: region.map(|(name, value)| (name, value.to_owned())),
        };

        // With virtual hosting, the bucket name becomes part of the host, which can make the URL
        // invalid.
        let url = endpoint.bucket_url(endpoint.initial_region());
        match Url::parse(&url) {
            Ok(_) => Ok(endpoint),
            Err(_) => Err(LocationError::new(format!(
                "{url} is not a valid URL; unset AWS_VIRTUAL_HOSTED_STYLE_REQUEST"
            ))),
        }
    }

    pub(super) fn bucket(&self) -> &str {
        &self.bucket
    }

    pub(super) fn configured_region(&self) -> Option<(&'static str, &str)> {
        self.region.as_ref().map(|(name, value)| (*name, value.as_str()))
    }

    pub(super) fn initial_region(&self) -> &str {
        self.configured_region().map_or(DEFAULT_REGION, |(_, value)| value)
    }

    pub(super) fn is_aws(&self) -> bool {
        self.custom.as_ref().is_none_or(|url| url.host_str().is_some_and(is_aws_host))
    }

    /// Returns the host, including the port if it is not the default.
    pub(super) fn host(&self, region: &str) -> String {
        self.custom
            .as_ref()
            .map_or_else(|| aws_host("s3", region), |url| url.authority().to_owned())
    }

    /// Returns the bucket's URL without a trailing slash.
    pub(super) fn bucket_url(&self, region: &str) -> String {
        let bucket = &self.bucket;
        let host = self.host(region);
        let (scheme, path) = self.custom.as_ref().map_or(("https", ""), |url| {
            (url.scheme(), &url[Position::BeforePath..Position::AfterPath])
        });
        let path = path.trim_end_matches('/');

        if self.is_virtual_hosted {
            // The configured host may already start with the bucket name.
            let host = host.strip_prefix(&format!("{bucket}.")).unwrap_or(&host);
            format!("{scheme}://{bucket}.{host}{path}")
        } else {
            // Cloudflare displays R2 endpoints with the bucket name appended.
            let path = path.strip_suffix(&format!("/{bucket}")).unwrap_or(path);
            format!("{scheme}://{host}{path}/{bucket}")
        }
    }
}

pub(super) fn aws_host(service: &str, region: &str) -> String {
    let suffix = if region.starts_with("cn-") { ".cn" } else { "" };
    format!("{service}.{region}.amazonaws.com{suffix}")
}

/// Returns whether a string is a valid region name, which must be safe to use in a host name.
pub(super) fn is_region(text: &str) -> bool {
    (1..=REGION_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

fn is_aws_host(host: &str) -> bool {
    host.ends_with(".amazonaws.com") || host.ends_with(".amazonaws.com.cn")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(variables: &[(&str, &str)]) -> Result<String, String> {
        let aws = AwsSettings::from_variables(|name| {
            Some(variables.iter().find(|(set, _)| *set == name)?.1.to_owned())
        });
        S3Endpoint::new("b", &aws)
            .map(|endpoint| endpoint.bucket_url(endpoint.initial_region()))
            .map_err(|error| error.to_string())
    }

    #[test]
    fn bucket_url_is_built_from_variables() {
        let hosted = ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "True");
        for (variables, expected) in [
            (&[][..], "https://s3.us-east-1.amazonaws.com/b"),
            (
                &[("AWS_REGION", "eu-central-1\r"), ("AWS_DEFAULT_REGION", "other")],
                "https://s3.eu-central-1.amazonaws.com/b",
            ),
            (
                &[("AWS_REGION", ""), ("AWS_DEFAULT_REGION", "cn-north-1"), hosted],
                "https://b.s3.cn-north-1.amazonaws.com.cn",
            ),
            (&[("AWS_ENDPOINT_URL", "http://storage.test:9000/")], "http://storage.test:9000/b"),
            (&[("AWS_ENDPOINT_URL", "https://storage.test/b")], "https://storage.test/b"),
            (
                &[
                    ("AWS_ENDPOINT_URL", "https://other.test"),
                    ("AWS_ENDPOINT_URL_S3", "https://s3.test/api"),
                ],
                "https://s3.test/api/b",
            ),
            (&[("AWS_ENDPOINT_URL", "https://storage.test"), hosted], "https://b.storage.test"),
            (&[("AWS_ENDPOINT_URL", "https://b.storage.test"), hosted], "https://b.storage.test"),
        ] {
            assert_eq!(url(variables).as_deref(), Ok(expected), "{variables:?}");
        }
    }

    #[test]
    fn error_names_the_invalid_variable() {
        for variables in [
            &[("AWS_ENDPOINT_URL", "storage.test:9000")][..],
            &[("AWS_ENDPOINT_URL", "https://key:hidden@storage.test")],
            &[("AWS_REGION", "storage.test/")],
            &[("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "perhaps")],
            &[
                ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "true"),
                ("AWS_ENDPOINT_URL", "http://127.0.0.1:9000"),
            ],
        ] {
            let error = url(variables).unwrap_err();
            assert!(
                error.contains(variables[0].0) && !error.contains("hidden"),
                "{variables:?}: {error}"
            );
        }
    }
}
