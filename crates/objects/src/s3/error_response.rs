//! Parses an S3 error response, and classifies it for `signer.rs`. `diagnosis.rs` turns it into a
//! message for the operator. This module performs no I/O.

use http::{HeaderMap, Method, StatusCode};
use object_store::{aws::AwsCredential, client::HttpRequest};

use super::endpoint::{S3Endpoint, is_region};
use crate::{failure::one_line, location::ArchiveLocation};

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

    pub(super) const fn verb(self) -> &'static str {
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
        if !is_region(region) || region == self.region {
            return None;
        }
        if self.status.is_redirection() {
            return Some(region);
        }

        // MinIO includes its region in every error, so check that the region is the cause.
        let may_concern_region = self.body.is_empty()
            || ["Authorization", "Region", "Location"]
                .iter()
                .any(|keyword| self.code().contains(keyword));
        (self.status == StatusCode::BAD_REQUEST && may_concern_region).then_some(region)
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

    /// Returns the provider's error message with any credentials redacted.
    pub(super) fn message(&self) -> Option<String> {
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
    pub(super) fn is_full(&self) -> bool {
        let has_full_code = ["StorageFull", "QuotaExceeded", "InsufficientCapacity"]
            .iter()
            .any(|code| self.code().ends_with(code));
        let has_full_message =
            self.element("Message").is_some_and(|message| message.contains("storage cap exceeded"));
        self.status == StatusCode::INSUFFICIENT_STORAGE || has_full_code || has_full_message
    }

    /// Formats the status, error code and message of the response.
    pub(super) fn summary(&self) -> String {
        let code = self.element("Code").or(self.status.canonical_reason()).unwrap_or_default();
        let message = self.message().map(|message| format!(": {message}")).unwrap_or_default();
        one_line(&format!("{} {code}{message}", self.status.as_u16()))
    }

    /// Returns the S3 error code, which is empty if the body is not an S3 error document.
    pub(super) fn code(&self) -> &str {
        self.element("Code").unwrap_or_default()
    }

    fn element(&self, name: &str) -> Option<&str> {
        element(self.body, name)
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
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
pub(super) fn abbreviated(key: &str) -> String {
    const START_BYTES: usize = 4;
    const END_BYTES: usize = 2;
    /// The end of a key that is no longer than this is not shown.
    const SHORT_KEY_BYTES: usize = 8;

    let start = key.get(..START_BYTES).unwrap_or(key);
    let end = if key.len() > SHORT_KEY_BYTES { key.get(key.len() - END_BYTES..) } else { None };
    format!("{start}…{}", end.unwrap_or_default())
}
