//! Builds response headers and streams backups as tar archives.

pub(crate) mod backup_archive;
pub(crate) mod headers;
pub(crate) mod unknown_length;

/// An HTTP response.
pub(crate) type Response = http::Response<axum_core::body::Body>;
