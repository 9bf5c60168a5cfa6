//! Builds response headers and streams backups as tar archives.

pub(crate) mod backup_archive;
pub(crate) mod headers;
pub(crate) mod unknown_length;

/// An HTTP response.
pub(crate) type Response = http::Response<axum_core::body::Body>;

/// The format of a response body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResponseFormat {
    Json,
    Raw,
}
