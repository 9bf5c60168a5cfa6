//! Errors of the storage layer. Each variant tells the caller how to react. Internal details appear
//! only in the message, which is meant for the log.

use std::path::PathBuf;

use kvstore_types::DecodeError;

use crate::rejection::{Rejection, RejectionClass, RejectionReason};

#[derive(Debug, Clone, thiserror::Error)]
pub enum StoreError {
    /// The store cannot serve the request now. A write was not applied.
    #[error("{0}")]
    Rejected(Rejection),
    /// The requested values exceed the size limit of a response. Request fewer keys.
    #[error("the total size of the values exceeds {limit} bytes")]
    TooLarge { limit: u64 },
    /// The write may or may not have been applied. Read the key before retrying, or retry with the
    /// same idempotency key.
    #[error("the outcome of the write is unknown: {0}")]
    Unknown(Rejection),
    /// Stored data is corrupt. A write that gets this error was not applied.
    #[error("stored data is corrupt: {0}")]
    Corrupt(String),
    /// A read from storage failed. A write that gets this error was not applied.
    #[error("reading failed: {0}")]
    Read(String),
    /// A checkpoint could not be created. The store is unaffected.
    #[error("failed to create a checkpoint: {0}")]
    Checkpoint(String),
    /// The membership change is not possible, for the reason given.
    #[error("cannot change the cluster membership: {0}")]
    Membership(String),
    /// The changes after the cursor are no longer retained, or the cursor belongs to a different
    /// store. Start again by listing the keys.
    #[error("the changes after this cursor are no longer retained")]
    Purged,
    /// This store does not support the operation. The message suggests an alternative.
    #[error("not supported: {0}")]
    NotSupported(&'static str),
}

impl StoreError {
    /// Returns whether a write that failed with this error certainly had no effect.
    #[must_use]
    pub const fn is_not_applied(&self) -> bool {
        !matches!(self, Self::Unknown(_))
    }

    /// Returns whether it is safe to retry the request and the retry may succeed.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        matches!(self, Self::Rejected(rejection) if rejection.is_retryable())
    }

    /// Returns the reason if this is a rejection, in which case nothing was applied.
    #[must_use]
    pub const fn rejection_reason(&self) -> Option<RejectionReason> {
        if let Self::Rejected(rejection) = self { Some(rejection.reason) } else { None }
    }

    /// Records the URL of the cluster node that a rejection refers to.
    #[must_use]
    pub fn at_node(mut self, url: &str) -> Self {
        if let Self::Rejected(rejection) | Self::Unknown(rejection) = &mut self {
            rejection.node = Some(url.into());
        }
        self
    }
}

impl RejectionReason {
    /// Creates a rejection with this reason and an underlying error.
    pub fn caused_by(self, cause: impl ToString) -> StoreError {
        StoreError::Rejected(Rejection { cause: Some(cause.to_string().into()), ..self.into() })
    }

    /// Creates the error for a write that may have been applied.
    pub fn outcome_unknown(self, cause: impl ToString) -> StoreError {
        StoreError::Unknown(Rejection {
            class: RejectionClass::OutcomeUnknown,
            cause: Some(cause.to_string().into()),
            ..self.into()
        })
    }
}

impl From<RejectionReason> for StoreError {
    fn from(reason: RejectionReason) -> Self {
        Self::Rejected(reason.into())
    }
}

impl From<DiskShortage> for StoreError {
    fn from(shortage: DiskShortage) -> Self {
        RejectionReason::DiskFull.caused_by(shortage)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DiskShortage {
    /// Free space is below the threshold. Deletes are still accepted.
    #[error(
        "free disk space is below {min_free_bytes} bytes; delete keys or free up disk space. \
         Deletes are still accepted"
    )]
    Space { min_free_bytes: u64 },
    /// Smaller writes are still accepted, but this one would leave too little space.
    #[error(
        "a write of this size needs {needed_bytes} bytes of free disk space; delete keys or free \
         up disk space. Deletes are still accepted"
    )]
    LargeWrite { needed_bytes: u64 },
    /// The file system is almost out of inodes. Deletes are still accepted.
    #[error(
        "the file system has only {free} free inodes; remove small files from it. Deletes are \
         still accepted"
    )]
    Inodes {
        /// The number of free inodes.
        free: u64,
    },
    /// The operating system rejected the last write for a reason other than the free-space
    /// threshold.
    #[error(
        "the store cannot write to its disk ({0}); free up disk space, raise the quota or limit, \
         or fix the file permissions. Writes then resume automatically"
    )]
    WriteDenied(String),
}

#[derive(Debug, Clone, thiserror::Error)]
pub enum EngineError {
    /// The data is not in memory. Retry the read on a blocking thread.
    #[error("the read would have to wait for the disk")]
    WouldBlock,
    /// The memory budget for in-flight requests is exhausted.
    #[error("the memory budget for in-flight requests is exhausted")]
    OutOfMemory,
    /// The requested values exceed the size limit of a response.
    #[error("the total size of the values exceeds {limit} bytes")]
    TooLarge { limit: u64 },
    #[error("stored data is corrupt: {0}")]
    Corrupt(String),
    #[error("reading failed: {0}")]
    Read(String),
    /// The changes after the position are no longer retained, or the position belongs to a
    /// different store.
    #[error("the changes after this position are no longer retained")]
    Purged,
    /// There is not enough disk space for the write. Nothing was written.
    #[error("not enough disk space: {0}")]
    NoSpace(String),
    /// The write may not use the remaining disk space. Nothing was written.
    #[error(transparent)]
    LowSpace(DiskShortage),
    /// Another node has become the leader. Nothing was written, and this writer cannot write again.
    #[error("this node is no longer the cluster leader")]
    NotLeader,
    /// A write or sync failed.
    #[error("writing failed: {0}")]
    Write(String),
}

impl From<std::io::Error> for EngineError {
    fn from(error: std::io::Error) -> Self {
        // Only `InvalidData` indicates corruption. Other errors reveal nothing about the stored
        // bytes.
        if error.kind() == std::io::ErrorKind::InvalidData {
            Self::Corrupt(error.to_string())
        } else {
            Self::Read(error.to_string())
        }
    }
}

impl From<DecodeError> for EngineError {
    fn from(error: DecodeError) -> Self {
        Self::Corrupt(error.to_string())
    }
}

impl From<EngineError> for StoreError {
    fn from(error: EngineError) -> Self {
        match error {
            EngineError::WouldBlock => Self::Read(error.to_string()),
            EngineError::OutOfMemory => RejectionReason::MemoryFull.into(),
            EngineError::TooLarge { limit } => Self::TooLarge { limit },
            EngineError::Corrupt(detail) => Self::Corrupt(detail),
            EngineError::Read(detail) => Self::Read(detail),
            EngineError::Purged => Self::Purged,
            EngineError::LowSpace(shortage) => shortage.into(),
            EngineError::NoSpace(reason) => DiskShortage::WriteDenied(reason).into(),
            EngineError::NotLeader => RejectionReason::NoLeader.into(),
            EngineError::Write(detail) => RejectionReason::StoreFailed.outcome_unknown(detail),
        }
    }
}

/// An error from opening a store. Nothing was changed on disk.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(
        "the data directory {0} is in use by another process; stop that process, or choose a \
         different directory with --data-dir"
    )]
    InUse(PathBuf),
    /// The directory cannot be created or written.
    #[error(
        "cannot use the data directory {path}: {reason}; choose a different directory with \
         --data-dir"
    )]
    Unusable { path: PathBuf, reason: String },
    /// This process lacks permission to access a file. The data itself may be intact.
    #[error(
        "cannot access {file}: it belongs to {owner}, and this process runs as {user}. No \
         corruption was found; {remedy}"
    )]
    NotPermitted { file: PathBuf, owner: String, user: String, remedy: String },
    #[error(
        "{path} is not a kvstore data directory, and it contains {found}; move its contents \
         elsewhere, or choose a new directory with --data-dir, such as a subdirectory"
    )]
    NotADataDir { path: PathBuf, found: String },
    #[error(
        "{path} already contains {found}; move that elsewhere, or choose an empty or new \
         directory with --data-dir"
    )]
    NotEmpty { path: PathBuf, found: String },
    #[error(
        "the data directory {path} has format {found}, but this version only reads formats up to \
         {supported}; use a newer version of kvstore"
    )]
    Newer { path: PathBuf, found: u32, supported: u32 },
    #[error(
        "not enough disk space to start: {0}. No data was lost; free up disk space or raise the \
         quota, and start again"
    )]
    DiskFull(String),
    /// The data has corruption that cannot safely be ignored.
    #[error(
        "the data is corrupt: {0}; restore a backup, or move the directory aside to start with an \
         empty store"
    )]
    Corrupt(String),
    /// Some stored data may be missing. The message describes what is missing and what to do.
    #[error("{0}")]
    Incomplete(String),
    #[error("cannot use the cache: {0}; correct REDIS_URL, or unset it to run without a cache")]
    Cache(String),
    #[error("{0}")]
    Database(String),
    #[error("cannot open the data directory: {0}")]
    Other(String),
}
