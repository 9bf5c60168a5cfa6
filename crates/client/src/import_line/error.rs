//! The error for a line that cannot be imported.

/// A line is not a valid item.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ImportLineError(String);

pub(super) const fn line_error(reason: String) -> ImportLineError {
    ImportLineError(reason)
}

pub(super) fn invalid_item(reason: &str) -> ImportLineError {
    line_error(format!("it is not a valid item: {reason}"))
}
