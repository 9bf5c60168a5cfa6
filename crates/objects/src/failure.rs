//! Object storage errors, each with a message for the operator and an indication of whether a retry
//! can help.

use std::error::Error;

/// The kind of an object storage error, which determines the exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StorageErrorKind {
    /// A setting, a permission or the system clock must be corrected.
    Misconfigured,
    /// The storage is not responding or is temporarily unable to serve requests.
    Unreachable,
}

/// Returns the kind of an object storage error.
#[must_use]
pub fn error_kind(error: &object_store::Error) -> StorageErrorKind {
    match (cause::<StorageFailure>(error), error) {
        (Some(failure), _) => failure.kind,
        (None, object_store::Error::NotFound { .. }) => StorageErrorKind::Misconfigured,
        (None, _) => StorageErrorKind::Unreachable,
    }
}

/// Returns the message of an object storage error, without the prefix that `object_store` adds.
#[must_use]
pub fn message(error: &object_store::Error) -> String {
    cause::<StorageFailure>(error).map_or_else(|| error.to_string(), ToString::to_string)
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct StorageFailure {
    pub(crate) kind: StorageErrorKind,
    pub(crate) message: String,
}

impl StorageFailure {
    pub(crate) const fn misconfigured(message: String) -> Self {
        Self { kind: StorageErrorKind::Misconfigured, message }
    }

    pub(crate) const fn unreachable(message: String) -> Self {
        Self { kind: StorageErrorKind::Unreachable, message }
    }
}

impl From<StorageFailure> for object_store::Error {
    fn from(failure: StorageFailure) -> Self {
        Self::Generic { store: "archive", source: Box::new(failure) }
    }
}

/// Returns the first error of type `T` in a chain of sources.
pub(crate) fn cause<'a, T: Error + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a T> {
    std::iter::successors(Some(error), |&error| error.source())
        .find_map(|error| error.downcast_ref())
}

/// Returns the innermost cause of an error as a single line that is short enough to log.
pub(crate) fn root_cause(error: &(dyn Error + 'static)) -> String {
    let root = std::iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error);
    one_line(&root.to_string())
}

/// Truncates text from a remote server and replaces its control characters, so that it is safe to
/// include in a message.
pub(crate) fn one_line(text: &str) -> String {
    const CHARS_MAX: usize = 600;
    text.trim()
        .chars()
        .take(CHARS_MAX)
        .map(|character| if character.is_control() { ' ' } else { character })
        .collect()
}
