//! The address of an archive: a path in a bucket, or a directory. Parsing alone; no I/O.

use std::{
    fmt,
    path::{Path, PathBuf},
    str::FromStr,
};

const FORMS: &str = "give s3://BUCKET/PATH, or a directory";
const BUCKET_NAME_BYTES_MAX: usize = 255;

/// Where an archive is kept. Spellings that differ in a closing slash are equal, and are shown alike.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place(pub(crate) Location);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Location {
    Directory(PathBuf),
    Bucket { name: String, prefix: object_store::path::Path },
}

/// A place, or a variable that it needs, can't be used. The text says what to correct.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PlaceError(String);

impl PlaceError {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }
}

impl Place {
    /// The directory as it was given, which may be relative.
    #[must_use]
    pub fn directory(&self) -> Option<&Path> {
        match &self.0 {
            Location::Directory(path) => Some(path),
            Location::Bucket { .. } => None,
        }
    }
}

impl From<&Path> for Place {
    fn from(directory: &Path) -> Self {
        Self(Location::Directory(directory.components().collect()))
    }
}

impl FromStr for Place {
    type Err = PlaceError;

    fn from_str(text: &str) -> Result<Self, PlaceError> {
        let scheme = text
            .trim_start()
            .split_once(':')
            .filter(|(scheme, _)| scheme.bytes().all(|byte| byte.is_ascii_alphanumeric()));
        match scheme.map(|(scheme, rest)| (scheme.to_ascii_lowercase(), rest.strip_prefix("//"))) {
            _ if text.trim().is_empty() => Err(PlaceError(format!("the place is empty; {FORMS}"))),
            Some((scheme, Some(rest))) => match &*scheme {
                "s3" => bucket(rest.trim_end()),
                "http" | "https" => Err(PlaceError(format!(
                    "the address of the object storage belongs in AWS_ENDPOINT_URL; {FORMS}"
                ))),
                _ => Err(PlaceError(format!("{scheme}:// is not supported; {FORMS}"))),
            },
            Some((scheme, None)) if scheme == "s3" => {
                Err(PlaceError(format!("`s3:` needs two slashes; {FORMS}")))
            }
            _ => Ok(Path::new(text).into()),
        }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Location::Directory(path) => path.display().fmt(f),
            Location::Bucket { name, prefix } if prefix.is_root() => write!(f, "s3://{name}"),
            Location::Bucket { name, prefix } => write!(f, "s3://{name}/{prefix}"),
        }
    }
}

fn bucket(address: &str) -> Result<Place, PlaceError> {
    let (name, path) = address.split_once('/').unwrap_or((address, ""));
    // The text is not repeated: it may hold a secret.
    if name.contains([':', '@']) || path.contains('?') {
        return Err(PlaceError::new(
            "a place is s3://BUCKET/PATH alone; keys, host and region belong in AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_ENDPOINT_URL and AWS_REGION",
        ));
    }
    if name.is_empty() {
        return Err(PlaceError(format!("the bucket is missing; {FORMS}")));
    }
    let is_name = name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    if !is_name || name.len() > BUCKET_NAME_BYTES_MAX {
        return Err(PlaceError(format!(
            "{name:?} is no name of a bucket, which has letters, digits, dots and hyphens"
        )));
    }
    let prefix = object_store::path::Path::parse(path).ok().filter(|_| !path.starts_with('/'));
    let prefix = prefix.ok_or_else(|| {
        PlaceError(format!("the path {path:?} has an empty part, `.`, `..` or a control character"))
    })?;
    Ok(Place(Location::Bucket { name: name.to_owned(), prefix }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_shown_in_one_spelling() {
        for (typed, shown, is_directory) in [
            ("s3://my-bucket/orders", "s3://my-bucket/orders", false),
            ("S3://my-bucket/a/b c/\r", "s3://my-bucket/a/b c", false),
            ("s3://my-bucket/", "s3://my-bucket", false),
            ("/mnt//archive/", "/mnt/archive", true),
            ("archive:2026", "archive:2026", true),
            ("./s3://x", "./s3:/x", true),
        ] {
            let place: Place = typed.parse().unwrap();
            assert_eq!(
                (&*place.to_string(), place.directory().is_some()),
                (shown, is_directory),
                "{typed}"
            );
            assert_eq!(shown.parse(), Ok(place));
        }
    }

    #[test]
    fn what_is_no_place_is_refused_with_its_cause() {
        for (typed, cause) in [
            ("", "is empty"),
            ("gs://bucket/path", "gs:// is not supported"),
            ("https://storage.example/bucket", "AWS_ENDPOINT_URL"),
            ("s3:/bucket", "two slashes"),
            ("s3:///path", "bucket is missing"),
            ("s3://my bucket", "no name of a bucket"),
            ("s3://../x", "no name of a bucket"),
            ("s3://key:hidden@bucket/path", "AWS_SECRET_ACCESS_KEY"),
            ("s3://bucket/path?secret=hidden", "AWS_SECRET_ACCESS_KEY"),
            ("s3://bucket//path", "empty part"),
            ("s3://bucket/a/../b", "`..`"),
        ] {
            let error = typed.parse::<Place>().unwrap_err().to_string();
            assert!(error.contains(cause) && !error.contains("hidden"), "{typed}: {error}");
        }
    }
}
