//! The meaning of an answer that is no success: the sentence for the operator, and whether to try again. No I/O.

use http::{HeaderMap, Method, StatusCode, header::DATE};
use jiff::{Timestamp, fmt::rfc2822::DateTimeParser};
use object_store::{aws::AwsCredential, client::HttpRequest};

use super::endpoint::{Endpoint, is_region};
use crate::{
    failure::{StorageFailure, one_line},
    location::ArchiveLocation,
};

/// How far S3 lets the time of a signature differ from its own.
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
            Self::Delete => "delete in",
        }
    }
}

/// A request and its answer.
pub(super) struct S3ErrorResponse<'a> {
    pub(super) location: &'a ArchiveLocation,
    pub(super) endpoint: &'a Endpoint,
    /// The one that the request was signed for.
    pub(super) region: &'a str,
    pub(super) credential: &'a AwsCredential,
    pub(super) action: S3Action,
    pub(super) status: StatusCode,
    pub(super) headers: &'a HeaderMap,
    pub(super) body: &'a str,
}

impl S3ErrorResponse<'_> {
    /// An answer to HEAD has no body, and so no code.
    pub(super) fn is_missing_object(&self) -> bool {
        matches!(self.action, S3Action::Read | S3Action::Delete)
            && self.status == StatusCode::NOT_FOUND
            && (self.body.is_empty() || matches!(self.code(), "NoSuchKey" | "NoSuchUpload"))
    }

    /// The bucket's region, where the request was refused for naming another.
    pub(super) fn other_region(&self) -> Option<&str> {
        let region = self.header("x-amz-bucket-region").or_else(|| self.element("Region"));
        // MinIO names its region in every error.
        let is_cause = self.status.is_redirection()
            || self.status == StatusCode::BAD_REQUEST
                && (self.body.is_empty()
                    || ["Authorization", "Region", "Location"]
                        .iter()
                        .any(|keyword| self.code().contains(keyword)));
        region.filter(|region| is_cause && is_region(region) && *region != self.region)
    }

    /// Whether the same request may succeed a moment later.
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
                "{location} is full ({}); make room there, or shorten --archive-keep",
                self.summary()
            ))
        } else if let Some(message) = self
            .clock_skew_message(now)
            .or_else(|| self.wrong_region_message())
            .or_else(|| self.wrong_setting_message(&host))
        {
            StorageFailure::misconfigured(message)
        } else if self.status == StatusCode::PAYLOAD_TOO_LARGE || self.code() == "EntityTooLarge" {
            let advice = "raise the request size limit of the object store, and of any proxy in front of it, to at least 64 MiB";
            StorageFailure::misconfigured(format!(
                "{host} rejected an upload because of its size ({}); {advice}",
                self.summary()
            ))
        } else if self.is_transient()
            || matches!(self.code(), "NoSuchUpload" | "RequestTimeTooSkewed")
        {
            StorageFailure::unreachable(format!("{host} can't serve now: {}", self.summary()))
        } else if self.code().is_empty() && !self.body.is_empty() || self.status.is_success() {
            StorageFailure::misconfigured(format!(
                "{host} is no object storage: it answers {} with other content; correct AWS_ENDPOINT_URL",
                self.status
            ))
        } else {
            StorageFailure::misconfigured(format!(
                "{host} refuses to {} {location}: {}",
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
                "this machine's clock is {minutes} minutes {side} the object storage, which takes {SKEW_MINUTES_MAX} at most; `timedatectl set-ntp true`"
            )
        })
    }

    fn wrong_region_message(&self) -> Option<String> {
        match (self.other_region(), self.endpoint.configured_region()) {
            (Some(region), Some((name, value))) => Some(format!(
                "the bucket is in {region}, and {name} says {value}; correct it, or leave it out"
            )),
            _ if self.status.is_redirection() => {
                let region = self.header("x-amz-bucket-region").filter(|region| is_region(region));
                let region = region.map(|region| format!(", in {region}")).unwrap_or_default();
                let host = self.endpoint.host(self.region);
                Some(format!(
                    "{host} says that the bucket is elsewhere{region} ({}); correct AWS_ENDPOINT_URL or AWS_REGION",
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
                    "there is no bucket `{}` at {host}; make it, or correct --archive",
                    self.endpoint.bucket()
                ));
            }
            ("InvalidAccessKeyId", _) if is_temporary => (
                format!("{host} does not know the temporary key {key}, which may have expired"),
                "renew the key and AWS_SESSION_TOKEN, or correct AWS_ENDPOINT_URL",
            ),
            ("InvalidAccessKeyId", _) => (
                format!("{host} does not know the key {key}"),
                "correct AWS_ACCESS_KEY_ID, or AWS_ENDPOINT_URL",
            ),
            ("SignatureDoesNotMatch", _) => (
                format!("the secret does not belong to the key {key}"),
                "correct AWS_SECRET_ACCESS_KEY",
            ),
            ("ExpiredToken" | "InvalidToken", _) => (
                format!("the session of the key {key} is not valid any more"),
                "renew AWS_SESSION_TOKEN",
            ),
            ("InvalidObjectState", _) => (
                format!("objects of {location} were moved to cold storage"),
                "bring them back, and remove the bucket's rule that moves them",
            ),
            (code, StatusCode::FORBIDDEN) if code == "AccessDenied" || self.body.is_empty() => {
                let advice = if self
                    .message()
                    .is_some_and(|message| message.to_ascii_lowercase().contains("kms"))
                {
                    "it needs kms:GenerateDataKey and kms:Decrypt on the KMS key"
                } else {
                    "it needs s3:ListBucket, GetObject, PutObject and DeleteObject there"
                };
                (format!("the key {key} may not {} {location}", self.action.verb()), advice)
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

    /// The provider's own message, without any credential that it repeats.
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

    /// As MinIO, Ceph and Backblaze say it.
    fn is_full(&self) -> bool {
        self.status == StatusCode::INSUFFICIENT_STORAGE
            || ["StorageFull", "QuotaExceeded", "InsufficientCapacity"]
                .iter()
                .any(|code| self.code().ends_with(code))
            || self
                .element("Message")
                .is_some_and(|message| message.contains("storage cap exceeded"))
    }

    /// The status, and the storage's own words.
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

/// The text of the first XML element with this name.
pub(super) fn element<'a>(document: &'a str, name: &str) -> Option<&'a str> {
    Some(document.split_once(&format!("<{name}>"))?.1.split_once('<')?.0)
}

/// The ends of an access key id: enough to identify it, and too little to leak a secret key that was set by mistake.
fn abbreviated(key: &str) -> String {
    let end = key.get(key.len().saturating_sub(2)..).filter(|_| key.len() > 8);
    format!("{}…{}", key.get(..4).unwrap_or(key), end.unwrap_or_default())
}
