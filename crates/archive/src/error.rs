//! `ArchiveError`: why an archive can't be written, read or restored.

use std::io;

/// Each text says what happened, and what to do where something can be done.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// A request failed.
    #[error("{}", storage_message(.0))]
    Storage(object_store::Error),
    /// The place is in use by a store that this one was not made from.
    #[error(
        "{location} holds another store, last written at {written}; restore it (`kvstore restore {location} --data-dir DIR`), or name a place of its own"
    )]
    OtherStore { location: String, written: String },
    #[error("{0} holds no archive; name the place that `serve --archive` was given")]
    Empty(String),
    /// An object has a form that this version does not know.
    #[error(
        "{0} was written by a newer version, or is no part of an archive; use a newer kvstore. Move it only if no kvstore wrote it"
    )]
    Newer(String),
    #[error("{0} is missing")]
    Missing(String),
    #[error("{object} is damaged: {reason}")]
    Corrupt { object: String, reason: String },
    /// What was asked for is not in the archive, or is ambiguous.
    #[error("{0}")]
    Rejected(String),
    /// What was asked for should be in the archive, and can't be restored.
    #[error("{0}")]
    Incomplete(String),
    /// The data directory or the store itself failed.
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

    pub(crate) fn unwritable(error: io::Error) -> Self {
        Self::Local(format!(
            "the data directory can't be written: {error}; what was written so far has been removed"
        ))
    }

    /// Whether the fault is confined to one object, so that a restore can try another snapshot.
    pub(crate) const fn affects_one_object(&self) -> bool {
        matches!(self, Self::Missing(_) | Self::Corrupt { .. })
    }
}

impl From<object_store::Error> for ArchiveError {
    fn from(error: object_store::Error) -> Self {
        Self::Storage(error)
    }
}

/// The error without the words that the library puts before it.
fn storage_message(error: &object_store::Error) -> String {
    match error {
        object_store::Error::Generic { source, .. } => source.to_string(),
        other => other.to_string(),
    }
}
