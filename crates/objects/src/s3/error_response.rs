//! Interprets an S3 error response. It produces a message for the operator and decides whether to
//! retry. This module performs no I/O.

use http::{HeaderMap, Method, StatusCode, header::DATE};
use jiff::{Timestamp, fmt::rfc2822::DateTimeParser};
use object_store::{aws::AwsCredential, client::HttpRequest};

use super::endpoint::{S3Endpoint, is_region};
use crate::{
    failure::{StorageFailure, one_line},
    location::ArchiveLocation,
};

/// The maximum clock skew that S3 allows in a signature.
const SKEW_MINUTES_MAX: i64 = 15;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum S3Action {
    List,
    Read,
    Write,
    Delete,
}

impl S3Action {
    pub(super) fn of(request: &HttpRequest) -> Self {
        match *request.method() {
            Method::GET
                if request.uri().query().is_some_and(|query| query.contains("list-type=")) =>
            {
                Self::List
            }
            Method::GET | Method::HEAD => Self::Read,
            Method::DELETE => Self::Delete,
            _ => Self::Write,
        }
    }

    const fn verb(self) -> &'static str {
        match self {
            Self::List => "list",
            Self::Read => "read",
            Self::Write => "write to",
            Self::Delete => "delete from",
        }
    }
}

/// An error response, with the context of the request that caused it.
pub(super) struct S3ErrorResponse<'a> {
    pub(super) location: &'a ArchiveLocation,
    pub(super) endpoint: &'a S3Endpoint,
    /// The region that the request was signed for.
    pub(super) region: &'a str,
    pub(super) credential: &'a AwsCredential,
    pub(super) action: S3Action,
    pub(super) status: StatusCode,
    pub(super) headers: &'a HeaderMap,
    pub(super) body: &'a str,
}

impl S3ErrorResponse<'_> {
    /// Returns whether the object does not exist. A response to `HEAD` has no body and therefore no
    /// error code.
    pub(super) fn is_missing_object(&self) -> bool {
        matches!(self.action, S3Action::Read | S3Action::Delete)
            && self.status == StatusCode::NOT_FOUND
            && (self.body.is_empty() || matches!(self.code(), "NoSuchKey" | "NoSuchUpload"))
    }

    /// Returns the bucket's actual region if the request was rejected for using a different one.
    pub(super) fn other_region(&self) -> Option<&str> {
        let region = self.header("x-amz-bucket-region").or_else(|| self.element("Region"));
        // MinIO includes its region in every error, so check that the region is the cause.
        let is_cause = self.status.is_redirection()
            || self.status == StatusCode::BAD_REQUEST
                && (self.body.is_empty()
                    || ["Authorization", "Region", "Location"]
                        .iter()
                        .any(|keyword| self.code().contains(keyword)));
        region.filter(|region| is_cause && is_region(region) && *region != self.region)
    }

    /// Returns whether a retry of the same request may succeed.
    pub(super) fn is_transient(&self) -> bool {
        let is_retryable = self.status.is_server_error()
            && self.status != StatusCode::NOT_IMPLEMENTED
            || matches!(
                self.status,
                StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT | StatusCode::CONFLICT
            )
            || matches!(
                self.code(),
                "RequestTimeout" | "IncompleteBody" | "BadDigest" | "XAmzContentSHA256Mismatch"
            );
        is_retryable && !self.is_full()
    }

    pub(super) fn failure(&self, now: Timestamp) -> StorageFailure {
        let (location, host) = (self.location, self.endpoint.host(self.region));
        if self.is_full() {
            StorageFailure::unreachable(format!(
                "{location} is full ({}); free some space there, or shorten --archive-keep",
                self.summary()
            ))
        } else if let Some(message) = self
            .clock_skew_message(now)
            .or_else(|| self.wrong_region_message())
            .or_else(|| self.wrong_setting_message(&host))
        {
            StorageFailure::misconfigured(message)
        } else if self.status == StatusCode::PAYLOAD_TOO_LARGE || self.code() == "EntityTooLarge" {
            let advice = "raise the request size limit of the object store, and of any proxy in \
                front of it, to at least 64 MiB";
            StorageFailure::misconfigured(format!(
                "{host} rejected an upload because of its size ({}); {advice}",
                self.summary()
            ))
        } else if self.is_transient()
            || matches!(self.code(), "NoSuchUpload" | "RequestTimeTooSkewed")
        {
            StorageFailure::unreachable(format!(
                "{host} is temporarily unavailable: {}",
                self.summary()
            ))
        } else if self.code().is_empty() && !self.body.is_empty() || self.status.is_success() {
            StorageFailure::misconfigured(format!(
                "{host} is not an object store: it responded with {} and unexpected content; \
                 correct AWS_ENDPOINT_URL",
                self.status
            ))
        } else {
            StorageFailure::misconfigured(format!(
                "{host} rejected the request to {} {location}: {}",
                self.action.verb(),
                self.summary()
            ))
        }
    }

    fn clock_skew_message(&self, now: Timestamp) -> Option<String> {
        let server_time =
            DateTimeParser::new().parse_timestamp(self.header(DATE.as_str())?).ok()?;
        let behind = server_time.as_second() - now.as_second();
        let minutes = (behind.abs() + 30) / 60;
        let is_cause = self.code() == "RequestTimeTooSkewed"
            || self.status == StatusCode::FORBIDDEN && self.body.is_empty();
        (is_cause && minutes >= SKEW_MINUTES_MAX).then(|| {
            let side = if behind > 0 { "behind" } else { "ahead of" };
            format!(
                "this machine's clock is {minutes} minutes {side} the object store's clock, but \
                 the limit is {SKEW_MINUTES_MAX} minutes; run `timedatectl set-ntp true`"
            )
        })
    }

    fn wrong_region_message(&self) -> Option<String> {
        match (self.other_region(), self.endpoint.configured_region()) {
            (Some(region), Some((name, value))) => Some(format!(
                "the bucket is in {region}, but {name} is set to {value}; correct or unset it"
            )),
            _ if self.status.is_redirection() => {
                let region = self.header("x-amz-bucket-region").filter(|region| is_region(region));
                let region = region.map(|region| format!(" in {region}")).unwrap_or_default();
                let host = self.endpoint.host(self.region);
                Some(format!(
                    "{host} reports that the bucket is at another endpoint{region} ({}); correct \
                     AWS_ENDPOINT_URL or AWS_REGION",
                    self.status
                ))
            }
            _ => None,
        }
    }

    fn wrong_setting_message(&self, host: &str) -> Option<String> {
        let (location, key) = (self.location, abbreviated(&self.credential.key_id));
        // MinIO reports an expired temporary key as an unknown key.
        let is_temporary = self.credential.token.is_some();
        let (cause, advice) = match (self.code(), self.status) {
            ("NoSuchBucket", _) => {
                return Some(format!(
                    "the bucket `{}` does not exist at {host}; create it, or correct --archive",
                    self.endpoint.bucket()
                ));
            }
            ("InvalidAccessKeyId", _) if is_temporary => (
                format!(
                    "{host} does not recognize the temporary key {key}, which may have expired"
                ),
                "renew the key and AWS_SESSION_TOKEN, or correct AWS_ENDPOINT_URL",
            ),
            ("InvalidAccessKeyId", _) => (
                format!("{host} does not recognize the key {key}"),
                "correct AWS_ACCESS_KEY_ID or AWS_ENDPOINT_URL",
            ),
            ("SignatureDoesNotMatch", _) => (
                format!("the secret does not match the key {key}"),
                "correct AWS_SECRET_ACCESS_KEY",
            ),
            ("ExpiredToken" | "InvalidToken", _) => (
                format!("the session token of the key {key} has expired or is invalid"),
                "renew AWS_SESSION_TOKEN",
            ),
            ("InvalidObjectState", _) => (
                format!("objects in {location} were moved to cold storage"),
                "restore them, and remove the lifecycle rule that moves them",
            ),
            (code, StatusCode::FORBIDDEN) if code == "AccessDenied" || self.body.is_empty() => {
                let advice = if self
                    .message()
                    .is_some_and(|message| message.to_ascii_lowercase().contains("kms"))
                {
                    "it needs kms:GenerateDataKey and kms:Decrypt on the KMS key"
                } else {
                    "it needs the permissions s3:ListBucket, GetObject, PutObject and \
                     DeleteObject"
                };
                (
                    format!("the key {key} is not allowed to {} {location}", self.action.verb()),
                    advice,
                )
            }
            _ => return None,
        };
        let quoted =
            self.message().filter(|message| message.trim_end_matches('.') != "Access Denied");
        Some(format!(
            "{cause}{}; {advice}",
            quoted.map(|message| format!(" ({host} responded: {message})")).unwrap_or_default()
        ))
    }

    /// Returns the provider's error message with any credentials redacted.
    fn message(&self) -> Option<String> {
        let AwsCredential { key_id, token, .. } = self.credential;
        let mut message = self
            .element("Message")
            .filter(|message| !message.trim().is_empty())?
            .replace(key_id, &abbreviated(key_id));
        if let Some(token) = token {
            message = message.replace(token, "…");
        }
        let entities = [
            ("&quot;", "\""),
            ("&#34;", "\""),
            ("&apos;", "'"),
            ("&#39;", "'"),
            ("&lt;", "<"),
            ("&gt;", ">"),
            ("&amp;", "&"),
        ];
        Some(one_line(
            &entities
                .into_iter()
                .fold(message, |message, (entity, character)| message.replace(entity, character)),
        ))
    }

    /// Returns whether the storage is full. This recognizes the errors of MinIO, Ceph and
    /// Backblaze.
    fn is_full(&self) -> bool {
        self.status == StatusCode::INSUFFICIENT_STORAGE
            || ["StorageFull", "QuotaExceeded", "InsufficientCapacity"]
                .iter()
                .any(|code| self.code().ends_with(code))
            || self
                .element("Message")
                .is_some_and(|message| message.contains("storage cap exceeded"))
    }

    /// Formats the status, error code and message of the response.
    fn summary(&self) -> String {
        let code = self.element("Code").or(self.status.canonical_reason()).unwrap_or_default();
        let message = self.message().map(|message| format!(": {message}")).unwrap_or_default();
        one_line(&format!("{} {code}{message}", self.status.as_u16()))
    }

    fn code(&self) -> &str {
        self.element("Code").unwrap_or_default()
    }

    fn element(&self, name: &str) -> Option<&str> {
        element(self.body, name)
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

/// Returns the text of the first XML element with this name.
pub(super) fn element<'a>(document: &'a str, name: &str) -> Option<&'a str> {
    Some(document.split_once(&format!("<{name}>"))?.1.split_once('<')?.0)
}

/// Returns the first and last few characters of an access key ID. That is enough to identify the
/// key, but too little to leak a secret key that was set as the ID by mistake.
fn abbreviated(key: &str) -> String {
    let end = key.get(key.len().saturating_sub(2)..).filter(|_| key.len() > 8);
    format!("{}…{}", key.get(..4).unwrap_or(key), end.unwrap_or_default())
}
