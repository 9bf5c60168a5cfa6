//! Failures of operations: a sentence for the operator, and whether waiting can help.

use std::error::Error;

/// The kind of a failure, which decides the exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StorageErrorKind {
    /// A setting, a right or the clock has to be corrected.
    Misconfigured,
    /// The storage does not answer, or can't serve now.
    Unreachable,
}

/// The kind of an operation's error.
#[must_use]
pub fn error_kind(error: &object_store::Error) -> StorageErrorKind {
    match (cause::<StorageFailure>(error), error) {
        (Some(failure), _) => failure.kind,
        (None, object_store::Error::NotFound { .. }) => StorageErrorKind::Misconfigured,
        (None, _) => StorageErrorKind::Unreachable,
    }
}

/// An operation's error as a sentence, without the words that `object_store` puts before it.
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

/// The first error of a type in a chain of sources.
pub(crate) fn cause<'a, T: Error + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a T> {
    std::iter::successors(Some(error), |&error| error.source())
        .find_map(|error| error.downcast_ref())
}

/// The innermost cause of an error, on one line and of a length that a log can take.
pub(crate) fn root_cause(error: &(dyn Error + 'static)) -> String {
    let root = std::iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error);
    one_line(&root.to_string())
}

/// Text from another machine, made fit for a message.
pub(crate) fn one_line(text: &str) -> String {
    const CHARS_MAX: usize = 600;
    text.trim()
        .chars()
        .take(CHARS_MAX)
        .map(|character| if character.is_control() { ' ' } else { character })
        .collect()
}
