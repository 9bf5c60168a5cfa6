//! The errors that can occur while writing, reading or restoring an archive.

use std::io;

/// An archive error. Each message describes the problem and, if possible, how to fix it.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// A request to the object store failed.
    #[error("{}", storage_message(.0))]
    Storage(object_store::Error),
    /// The location is used by an unrelated store.
    #[error(
        "{location} already contains the archive of a different store (last write: {written}); \
         restore that store with `kvstore restore {location} --data-dir DIR`, or set --archive to \
         a different location"
    )]
    OtherStore { location: String, written: String },
    #[error("{0} contains no archive; specify the location that was passed to `serve --archive`")]
    Empty(String),
    /// An object has a format that this version does not support.
    #[error(
        "{0} was written by a newer version or does not belong to the archive; use a newer \
         kvstore, or move the object if kvstore did not write it"
    )]
    UnsupportedFormat(String),
    #[error("{0} is missing")]
    Missing(String),
    #[error("{object} is corrupt: {reason}")]
    Corrupt { object: String, reason: String },
    /// The request is ambiguous or cannot be satisfied by this archive.
    #[error("{0}")]
    Rejected(String),
    /// The requested state should be in the archive but cannot be restored.
    #[error("{0}")]
    Incomplete(String),
    /// An operation on the data directory or the local store failed.
    #[error("{0}")]
    Local(String),
}

impl ArchiveError {
    pub(crate) fn corrupt(object: &impl ToString, reason: &impl ToString) -> Self {
        Self::Corrupt { object: object.to_string(), reason: reason.to_string() }
    }

    pub(crate) fn local(error: impl ToString) -> Self {
        Self::Local(error.to_string())
    }

    /// Reports a broken invariant of this crate, which no content of an archive can cause.
    pub(crate) fn internal(problem: &str) -> Self {
        Self::Local(format!("internal error: {problem}"))
    }

    pub(crate) fn unwritable(error: io::Error) -> Self {
        Self::Local(format!(
            "cannot write to the data directory: {error}; the partially restored data was removed"
        ))
    }

    /// Returns whether the error affects only one object, so that a restore can try another
    /// snapshot.
    pub(crate) const fn affects_one_object(&self) -> bool {
        matches!(self, Self::Missing(_) | Self::Corrupt { .. })
    }
}

impl From<object_store::Error> for ArchiveError {
    fn from(error: object_store::Error) -> Self {
        Self::Storage(error)
    }
}

/// Returns the error message without the prefix that `object_store` adds.
fn storage_message(error: &object_store::Error) -> String {
    match error {
        object_store::Error::Generic { source, .. } => source.to_string(),
        other => other.to_string(),
    }
}
