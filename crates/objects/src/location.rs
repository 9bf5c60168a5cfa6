//! Parses the location of an archive, which is a path in an S3 bucket or a directory. This module
//! performs no I/O.

use std::{
    fmt,
    path::{Path, PathBuf},
    str::FromStr,
};

const SYNTAX_HINT: &str = "use s3://BUCKET/PATH or a directory";
const BUCKET_NAME_BYTES_MAX: usize = 255;

/// The location of an archive. A trailing slash is ignored for comparison and display.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchiveLocation(pub(crate) LocationTarget);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LocationTarget {
    Directory(PathBuf),
    Bucket { name: String, prefix: object_store::path::Path },
}

/// An archive location or a related environment variable is invalid. The message explains what to
/// correct.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct LocationError(String);

impl LocationError {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }
}

impl ArchiveLocation {
    /// Returns the directory if the location is one. The path may be relative.
    #[must_use]
    pub fn directory(&self) -> Option<&Path> {
        match &self.0 {
            LocationTarget::Directory(path) => Some(path),
            LocationTarget::Bucket { .. } => None,
        }
    }
}

impl From<&Path> for ArchiveLocation {
    fn from(directory: &Path) -> Self {
        Self(LocationTarget::Directory(directory.components().collect()))
    }
}

impl FromStr for ArchiveLocation {
    type Err = LocationError;

    fn from_str(text: &str) -> Result<Self, LocationError> {
        if text.trim().is_empty() {
            return Err(LocationError(format!("the archive location is empty; {SYNTAX_HINT}")));
        }

        if let Some((scheme, after_colon)) = split_scheme(text) {
            if let Some(address) = after_colon.strip_prefix("//") {
                return parse_url(&scheme, address);
            }
            if scheme == "s3" {
                return Err(LocationError(format!("`s3:` needs two slashes; {SYNTAX_HINT}")));
            }
        }

        // A URL in quotes has no valid scheme, so it gets this far. It must not become a directory
        // name if it contains credentials, because messages show that name.
        let has_credentials =
            text.split_once("://").is_some_and(|(_, address)| address.contains('@'));
        if has_credentials {
            return Err(LocationError(format!(
                "remove the credentials and any quotes from the location; {SYNTAX_HINT}"
            )));
        }

        Ok(Path::new(text).into())
    }
}

impl fmt::Display for ArchiveLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            LocationTarget::Directory(path) => path.display().fmt(f),
            LocationTarget::Bucket { name, prefix } if prefix.is_root() => write!(f, "s3://{name}"),
            LocationTarget::Bucket { name, prefix } => write!(f, "s3://{name}/{prefix}"),
        }
    }
}

/// Splits a location into its lowercase URL scheme and the text after the colon.
fn split_scheme(text: &str) -> Option<(String, &str)> {
    let (scheme, rest) = text.trim_start().split_once(':')?;
    let is_scheme = scheme.bytes().all(|byte| byte.is_ascii_alphanumeric());
    is_scheme.then(|| (scheme.to_ascii_lowercase(), rest))
}

fn parse_url(scheme: &str, address: &str) -> Result<ArchiveLocation, LocationError> {
    match scheme {
        "s3" => parse_bucket_location(address.trim_end()),
        "http" | "https" => Err(LocationError(format!(
            "put the URL of the object storage in AWS_ENDPOINT_URL; for the archive location, \
             {SYNTAX_HINT}"
        ))),
        _ => Err(LocationError(format!("{scheme}:// is not supported; {SYNTAX_HINT}"))),
    }
}

fn parse_bucket_location(address: &str) -> Result<ArchiveLocation, LocationError> {
    let (name, path) = address.split_once('/').unwrap_or((address, ""));
    // Do not echo the input, because it may contain a secret.
    if name.contains([':', '@']) || path.contains('?') {
        return Err(LocationError::new(
            "the archive location must be just s3://BUCKET/PATH; put the keys, host and region in \
             AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_ENDPOINT_URL and AWS_REGION",
        ));
    }

    if name.is_empty() {
        return Err(LocationError(format!("the bucket is missing; {SYNTAX_HINT}")));
    }
    let is_valid_name = name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    if !is_valid_name || name.len() > BUCKET_NAME_BYTES_MAX {
        return Err(LocationError(format!(
            "{name:?} is not a valid bucket name; use letters, digits, dots and hyphens"
        )));
    }

    // `Path::parse` would silently drop a leading slash, as in `s3://bucket//path`.
    match object_store::path::Path::parse(path) {
        Ok(prefix) if !path.starts_with('/') => {
            Ok(ArchiveLocation(LocationTarget::Bucket { name: name.to_owned(), prefix }))
        }
        _ => Err(LocationError(format!(
            "the path {path:?} contains an empty part, `.`, `..` or a control character"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_is_displayed_in_canonical_form() {
        for (input, displayed, is_directory) in [
            ("s3://my-bucket/orders", "s3://my-bucket/orders", false),
            ("S3://my-bucket/a/b c/\r", "s3://my-bucket/a/b c", false),
            ("s3://my-bucket/", "s3://my-bucket", false),
            ("/mnt//archive/", "/mnt/archive", true),
            ("archive:2026", "archive:2026", true),
            ("./s3://x", "./s3:/x", true),
        ] {
            let location: ArchiveLocation = input.parse().unwrap();
            assert_eq!(
                (&*location.to_string(), location.directory().is_some()),
                (displayed, is_directory),
                "{input}"
            );
            assert_eq!(displayed.parse(), Ok(location));
        }
    }

    #[test]
    fn invalid_location_is_rejected_with_a_reason() {
        for (input, cause) in [
            ("", "is empty"),
            ("gs://bucket/path", "gs:// is not supported"),
            ("https://storage.example/bucket", "AWS_ENDPOINT_URL"),
            ("s3:/bucket", "two slashes"),
            ("s3:///path", "bucket is missing"),
            ("s3://my bucket", "not a valid bucket name"),
            ("s3://../x", "not a valid bucket name"),
            ("s3://key:hidden@bucket/path", "AWS_SECRET_ACCESS_KEY"),
            ("s3://bucket/path?secret=hidden", "AWS_SECRET_ACCESS_KEY"),
            ("s3://bucket//path", "empty part"),
            ("s3://bucket/a/../b", "`..`"),
        ] {
            let error = input.parse::<ArchiveLocation>().unwrap_err().to_string();
            assert!(error.contains(cause) && !error.contains("hidden"), "{input}: {error}");
        }
    }
}
