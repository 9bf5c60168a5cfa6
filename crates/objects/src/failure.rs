//! Failures of operations: a sentence for the operator, and whether waiting can help.

use std::error::Error;

/// The kind of a failure, which decides the exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// A setting, a right or the clock has to be corrected.
    Wrong,
    /// The storage does not answer, or can't serve now.
    Unreachable,
}

/// The kind of an operation's error.
#[must_use]
pub fn fault(error: &object_store::Error) -> Fault {
    match (cause::<Failure>(error), error) {
        (Some(failure), _) => failure.fault,
        (None, object_store::Error::NotFound { .. }) => Fault::Wrong,
        (None, _) => Fault::Unreachable,
    }
}

/// An operation's error as a sentence, without the words that `object_store` puts before it.
#[must_use]
pub fn message(error: &object_store::Error) -> String {
    cause::<Failure>(error).map_or_else(|| error.to_string(), ToString::to_string)
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Failure {
    pub(crate) fault: Fault,
    pub(crate) message: String,
}

impl Failure {
    pub(crate) const fn wrong(message: String) -> Self {
        Self { fault: Fault::Wrong, message }
    }

    pub(crate) const fn unreachable(message: String) -> Self {
        Self { fault: Fault::Unreachable, message }
    }
}

impl From<Failure> for object_store::Error {
    fn from(failure: Failure) -> Self {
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
