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
/// The XML entities that object stores use in messages. `&amp;` is last, so that the ampersand that
/// it produces is not decoded again.
const XML_ENTITIES: [(&str, &str); 7] = [
    ("&quot;", "\""),
    ("&#34;", "\""),
    ("&apos;", "'"),
    ("&#39;", "'"),
    ("&lt;", "<"),
    ("&gt;", ">"),
    ("&amp;", "&"),
];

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
        let region = self.header("x-amz-bucket-region").or_else(|| self.element("Region"))?;

        // MinIO includes its region in every error, so check that the region is the cause.
        let may_concern_region = self.body.is_empty()
            || ["Authorization", "Region", "Location"]
                .iter()
                .any(|keyword| self.code().contains(keyword));
        let is_cause = self.status.is_redirection()
            || (self.status == StatusCode::BAD_REQUEST && may_concern_region);

        (is_cause && is_region(region) && region != self.region).then_some(region)
    }

    /// Returns whether a retry of the same request may succeed.
    pub(super) fn is_transient(&self) -> bool {
        let has_transient_status = match self.status {
            StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT | StatusCode::CONFLICT => {
                true
            }
            StatusCode::NOT_IMPLEMENTED => false,
            status => status.is_server_error(),
        };
        let has_transient_code = matches!(
            self.code(),
            "RequestTimeout" | "IncompleteBody" | "BadDigest" | "XAmzContentSHA256Mismatch"
        );

        (has_transient_status || has_transient_code) && !self.is_full()
    }

    pub(super) fn failure(&self, now: Timestamp) -> StorageFailure {
        let location = self.location;
        let host = self.endpoint.host(self.region);
        let summary = self.summary();

        if self.is_full() {
            return StorageFailure::unreachable(format!(
                "{location} is full ({summary}); free some space there, or shorten --archive-keep"
            ));
        }

        let misconfiguration = self
            .clock_skew_message(now)
            .or_else(|| self.wrong_region_message())
            .or_else(|| self.wrong_setting_message(&host))
            .or_else(|| self.size_limit_message(&host));
        if let Some(message) = misconfiguration {
            return StorageFailure::misconfigured(message);
        }

        // Repeating the same request cannot fix these two errors, but starting a new upload can. A
        // clock that is really wrong was reported above, so here the request was merely too long in
        // transit.
        let may_succeed_later = matches!(self.code(), "NoSuchUpload" | "RequestTimeTooSkewed");
        if self.is_transient() || may_succeed_later {
            return StorageFailure::unreachable(format!(
                "{host} is temporarily unavailable: {summary}"
            ));
        }

        // A successful response only gets here if it should have been a listing, but was not.
        let has_foreign_body = self.code().is_empty() && !self.body.is_empty();
        if has_foreign_body || self.status.is_success() {
            return StorageFailure::misconfigured(format!(
                "{host} is not an object store: it responded with {} and unexpected content; \
                 correct AWS_ENDPOINT_URL",
                self.status
            ));
        }

        let verb = self.action.verb();
        StorageFailure::misconfigured(format!(
            "{host} rejected the request to {verb} {location}: {summary}"
        ))
    }

    fn clock_skew_message(&self, now: Timestamp) -> Option<String> {
        // A response to `HEAD` has no body, so any 403 without a body may be caused by the clock.
        let may_be_cause = self.code() == "RequestTimeTooSkewed"
            || (self.status == StatusCode::FORBIDDEN && self.body.is_empty());
        if !may_be_cause {
            return None;
        }

        let server_time =
            DateTimeParser::new().parse_timestamp(self.header(DATE.as_str())?).ok()?;
        let seconds_behind = server_time.as_second() - now.as_second();
        // Round to the nearest minute.
        let minutes = (seconds_behind.abs() + 30) / 60;
        if minutes < SKEW_MINUTES_MAX {
            return None;
        }

        let side = if seconds_behind > 0 { "behind" } else { "ahead of" };
        Some(format!(
            "this machine's clock is {minutes} minutes {side} the object store's clock, but the \
             limit is {SKEW_MINUTES_MAX} minutes; run `timedatectl set-ntp true`"
        ))
    }

    fn wrong_region_message(&self) -> Option<String> {
        if let Some(region) = self.other_region()
            && let Some((name, value)) = self.endpoint.configured_region()
        {
            return Some(format!(
                "the bucket is in {region}, but {name} is set to {value}; correct or unset it"
            ));
        }
        if !self.status.is_redirection() {
            return None;
        }

        let region = self.header("x-amz-bucket-region").filter(|region| is_region(region));
        let in_region = region.map(|region| format!(" in {region}")).unwrap_or_default();
        let host = self.endpoint.host(self.region);
        Some(format!(
            "{host} reports that the bucket is at another endpoint{in_region} ({}); correct \
             AWS_ENDPOINT_URL or AWS_REGION",
            self.status
        ))
    }

    fn wrong_setting_message(&self, host: &str) -> Option<String> {
        if self.code() == "NoSuchBucket" {
            return Some(format!(
                "the bucket `{}` does not exist at {host}; create it, or correct --archive",
                self.endpoint.bucket()
            ));
        }

        let (cause, advice) = self.access_problem(host)?;
        // The generic message "Access Denied" adds nothing to the cause, so it is left out.
        match self.message() {
            Some(message) if message.trim_end_matches('.') != "Access Denied" => {
                Some(format!("{cause} ({host} responded: {message}); {advice}"))
            }
            _ => Some(format!("{cause}; {advice}")),
        }
    }

    /// Returns the cause of a denied request and the advice for it, if the cause is a known one.
    fn access_problem(&self, host: &str) -> Option<(String, &'static str)> {
        let location = self.location;
        let key = abbreviated(&self.credential.key_id);
        // MinIO reports an expired temporary key as an unknown key.
        let is_temporary = self.credential.token.is_some();

        Some(match (self.code(), self.status) {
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
            (code, StatusCode::FORBIDDEN) if code == "AccessDenied" || self.body.is_empty() => (
                format!("the key {key} is not allowed to {} {location}", self.action.verb()),
                self.permission_advice(),
            ),
            _ => return None,
        })
    }

    fn permission_advice(&self) -> &'static str {
        let mentions_kms =
            self.message().is_some_and(|message| message.to_ascii_lowercase().contains("kms"));
        if mentions_kms {
            "it needs kms:GenerateDataKey and kms:Decrypt on the KMS key"
        } else {
            "it needs the permissions s3:ListBucket, GetObject, PutObject and DeleteObject"
        }
    }

    fn size_limit_message(&self, host: &str) -> Option<String> {
        if self.status != StatusCode::PAYLOAD_TOO_LARGE && self.code() != "EntityTooLarge" {
            return None;
        }

        Some(format!(
            "{host} rejected an upload because of its size ({}); raise the request size limit of \
             the object store, and of any proxy in front of it, to at least 64 MiB",
            self.summary()
        ))
    }

    /// Returns the provider's error message with any credentials redacted.
    fn message(&self) -> Option<String> {
        let original = self.element("Message").filter(|message| !message.trim().is_empty())?;

        let AwsCredential { key_id, token, .. } = self.credential;
        let mut message = original.replace(key_id, &abbreviated(key_id));
        if let Some(token) = token {
            message = message.replace(token, "…");
        }

        for (entity, character) in XML_ENTITIES {
            message = message.replace(entity, character);
        }
        Some(one_line(&message))
    }

    /// Returns whether the storage is full. This recognizes the errors of MinIO, Ceph and
    /// Backblaze.
    fn is_full(&self) -> bool {
        let has_full_code = ["StorageFull", "QuotaExceeded", "InsufficientCapacity"]
            .iter()
            .any(|code| self.code().ends_with(code));
        let has_full_message =
            self.element("Message").is_some_and(|message| message.contains("storage cap exceeded"));
        self.status == StatusCode::INSUFFICIENT_STORAGE || has_full_code || has_full_message
    }

    /// Formats the status, error code and message of the response.
    fn summary(&self) -> String {
        let code = self.element("Code").or(self.status.canonical_reason()).unwrap_or_default();
        let message = self.message().map(|message| format!(": {message}")).unwrap_or_default();
        one_line(&format!("{} {code}{message}", self.status.as_u16()))
    }

    /// Returns the S3 error code, which is empty if the body is not an S3 error document.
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
    let (_, after_tag) = document.split_once(&format!("<{name}>"))?;
    let (text, _) = after_tag.split_once('<')?;
    Some(text)
}

/// Returns the first and last few characters of an access key ID. That is enough to identify the
/// key, but too little to leak a secret key that was set as the ID by mistake.
fn abbreviated(key: &str) -> String {
    const START_BYTES: usize = 4;
    const END_BYTES: usize = 2;
    /// The end of a key that is no longer than this is not shown.
    const SHORT_KEY_BYTES: usize = 8;

    let start = key.get(..START_BYTES).unwrap_or(key);
    let end = if key.len() > SHORT_KEY_BYTES { key.get(key.len() - END_BYTES..) } else { None };
    format!("{start}…{}", end.unwrap_or_default())
}
