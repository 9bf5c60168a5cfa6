//! Collects the errors in a request body, so that one response can list all of them.

use serde::Serialize;

use super::kind::ProblemKind;
use crate::limits::PROBLEM_ERRORS_MAX;

/// A validation error in a request body.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct BodyValidationError {
    /// A JSON pointer (RFC 6901) into the body.
    pub(crate) pointer: String,
    pub(crate) detail: String,
}

/// Collects validation errors. All errors are counted, but only the first `PROBLEM_ERRORS_MAX` are
/// stored.
#[derive(Debug, Default)]
pub(crate) struct ValidationErrors {
    pub(super) list: Vec<BodyValidationError>,
    count: usize,
}

impl ValidationErrors {
    pub(crate) fn push(&mut self, pointer: impl Into<String>, detail: impl Into<String>) {
        self.count += 1;
        if self.list.len() < PROBLEM_ERRORS_MAX {
            self.list.push(BodyValidationError { pointer: pointer.into(), detail: detail.into() });
        }
    }

    pub(crate) const fn count(&self) -> usize {
        self.count
    }

    /// Returns the `detail` of a problem that lists these errors.
    pub(super) fn summary(&self, kind: ProblemKind) -> String {
        let count = self.count;
        if count == 1
            && let Some(only) = self.list.first()
        {
            let subject = if only.pointer.is_empty() { "The body" } else { &only.pointer };
            return format!("{subject}: {}.", only.detail);
        }
        if kind == ProblemKind::PreconditionFailed {
            return format!("{count} preconditions failed. See errors.");
        }

        let listed = self.list.len();
        if count > listed {
            format!("The body has {count} validation errors. The first {listed} are listed.")
        } else {
            format!("The body has {count} validation errors. See errors.")
        }
    }
}
