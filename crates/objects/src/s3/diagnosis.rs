//! Explains an S3 error response to the operator. Each message names the likely cause and the setting
//! that corrects it.

use http::{StatusCode, header::DATE};
use jiff::{Timestamp, fmt::rfc2822::DateTimeParser};

use super::{
    endpoint::is_region,
    error_response::{S3ErrorResponse, abbreviated},
};
use crate::failure::StorageFailure;

/// The maximum clock skew that S3 allows in a signature.
const SKEW_MINUTES_MAX: i64 = 15;

impl S3ErrorResponse<'_> {
    pub(super) fn failure(&self, now: Timestamp) -> StorageFailure {
        let location = self.location;
        let host = self.endpoint.host(self.region);
        let summary = self.summary();

        if self.is_full() {
            return StorageFailure::unreachable(format!(
                "{location} is full ({summary}); free some space there, or shorten --archive-keep"
            ));
        }

        if let Some(message) = self.misconfiguration_message(now, &host) {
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

    fn misconfiguration_message(&self, now: Timestamp, host: &str) -> Option<String> {
        self.clock_skew_message(now)
            .or_else(|| self.wrong_region_message())
            .or_else(|| self.wrong_setting_message(host))
            .or_else(|| self.size_limit_message(host))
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
}
