//! Errors of the data tier. Each variant tells the caller what to do; what went wrong inside stays in the message for the log.

use std::path::PathBuf;

use kvstore_types::DecodeError;

use crate::rejection::{Reason, Rejection, RejectionClass};

#[derive(Debug, Clone, thiserror::Error)]
pub enum StoreError {
    /// The store can't serve this now. Not applied.
    #[error("{0}")]
    Rejected(Rejection),
    /// The values of one read are more than an answer may hold: ask for fewer keys.
    #[error("the values are larger than {limit} bytes together")]
    TooLarge { limit: u64 },
    /// The write may have been applied or not: read before repeating it, or repeat it under its idempotency key.
    #[error("the outcome of the write is unknown: {0}")]
    Unknown(Rejection),
    /// Stored bytes are damaged. A write that met them was not applied.
    #[error("stored data is damaged: {0}")]
    Corrupt(String),
    /// Reading failed. A write that met it was not applied.
    #[error("reading failed: {0}")]
    Read(String),
    /// A consistent copy could not be made. Nothing else has changed.
    #[error("a copy of the data could not be made: {0}")]
    Checkpoint(String),
    /// The cluster's nodes can't be changed so: the text says why.
    #[error("the nodes of the cluster can't be changed so: {0}")]
    Membership(String),
    /// The changes after this place are not kept any more, or the place is of another store: start again from a list of the keys.
    #[error("the changes after this cursor are not kept")]
    Purged,
    /// This store can't do that at all: use what the reason names.
    #[error("not supported: {0}")]
    NotSupported(&'static str),
}

impl StoreError {
    /// Whether a write that got this error certainly had no effect.
    #[must_use]
    pub const fn is_not_applied(&self) -> bool {
        !matches!(self, Self::Unknown(_))
    }

    /// Whether the same request may succeed later and repeating it is safe.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        matches!(self, Self::Rejected(rejection) if rejection.is_retryable())
    }

    /// The reason, if this is a refusal that applied nothing.
    #[must_use]
    pub const fn rejection_reason(&self) -> Option<Reason> {
        if let Self::Rejected(rejection) = self { Some(rejection.reason) } else { None }
    }

    /// Names the cluster node that a refusal is about.
    #[must_use]
    pub fn at_node(mut self, url: &str) -> Self {
        if let Self::Rejected(rejection) | Self::Unknown(rejection) = &mut self {
            rejection.node = Some(url.into());
        }
        self
    }
}

impl Reason {
    /// A refusal with its underlying error.
    pub fn caused_by(self, cause: impl ToString) -> StoreError {
        StoreError::Rejected(Rejection { cause: Some(cause.to_string().into()), ..self.into() })
    }

    /// The error of a write that may have been applied.
    pub fn outcome_unknown(self, cause: impl ToString) -> StoreError {
        StoreError::Unknown(Rejection {
            class: RejectionClass::OutcomeUnknown,
            cause: Some(cause.to_string().into()),
            ..self.into()
        })
    }
}

impl From<Reason> for StoreError {
    fn from(reason: Reason) -> Self {
        Self::Rejected(reason.into())
    }
}

impl From<DiskShortage> for StoreError {
    fn from(shortage: DiskShortage) -> Self {
        Reason::DiskFull.caused_by(shortage)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DiskShortage {
    /// Free space is below the floor. Deletes are still taken.
    #[error(
        "free disk space is below {min_free_bytes} bytes; delete keys or make room on the disk. Deletes are still taken"
    )]
    Space { min_free_bytes: u64 },
    /// The file system can hardly hold another file. Deletes are still taken.
    #[error(
        "the file system has {free} free inodes left; remove small files from it. Deletes are still taken"
    )]
    Inodes {
        /// How many files can still be made.
        free: u64,
    },
    /// The system refused the last write, by a limit that is not the floor.
    #[error(
        "the store can't write to its disk ({0}); make room, raise the quota or limit, or mend the rights of its files, and writes are taken again by themselves"
    )]
    WriteDenied(String),
}

#[derive(Debug, Clone, thiserror::Error)]
pub enum EngineError {
    /// The answer is not in memory: ask again from a blocking thread.
    #[error("the read would have to wait for the disk")]
    WouldBlock,
    /// The memory for requests in flight is used up.
    #[error("the memory for requests in flight is used up")]
    OutOfMemory,
    /// The values of one read are more than an answer may hold.
    #[error("the values are larger than {limit} bytes together")]
    TooLarge { limit: u64 },
    #[error("stored data is damaged: {0}")]
    Corrupt(String),
    #[error("reading failed: {0}")]
    Read(String),
    /// The changes after this place are not kept any more, or the place is of another store.
    #[error("the changes after this place are not kept")]
    Purged,
    /// The disk has no room for the write. Nothing was written.
    #[error("the disk has no room: {0}")]
    NoSpace(String),
    /// Another node orders the writes now. Nothing was written, and nothing can be by this writer.
    #[error("this node does not lead the cluster any more")]
    NotLeader,
    /// A write or sync failed.
    #[error("writing failed: {0}")]
    Write(String),
}

impl From<std::io::Error> for EngineError {
    fn from(error: std::io::Error) -> Self {
        // Bytes that were read and are wrong; any other error tells nothing of them.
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
            EngineError::OutOfMemory => Reason::MemoryFull.into(),
            EngineError::TooLarge { limit } => Self::TooLarge { limit },
            EngineError::Corrupt(detail) => Self::Corrupt(detail),
            EngineError::Read(detail) => Self::Read(detail),
            EngineError::Purged => Self::Purged,
            EngineError::NoSpace(reason) => DiskShortage::WriteDenied(reason).into(),
            EngineError::NotLeader => Reason::NoLeader.into(),
            EngineError::Write(detail) => Reason::StoreFailed.outcome_unknown(detail),
        }
    }
}

/// A store can't be opened. Nothing was changed on disk.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(
        "the data directory {0} is in use by another process; stop it, or choose another with --data-dir"
    )]
    InUse(PathBuf),
    /// The directory can't be made or written.
    #[error("the data directory {path} can't be used: {reason}; choose another with --data-dir")]
    Unusable { path: PathBuf, reason: String },
    /// The system does not let this process use a file. The data may well be sound.
    #[error(
        "{file} can't be used: it belongs to {owner}, and this runs as {user}. No damage was found; {remedy}"
    )]
    NotPermitted { file: PathBuf, owner: String, user: String, remedy: String },
    #[error(
        "{0} holds files, but not a kvstore data directory; choose an empty or a new directory with --data-dir"
    )]
    NotADataDir(PathBuf),
    #[error("{0} holds data already; choose an empty or a new directory with --data-dir")]
    NotEmpty(PathBuf),
    #[error(
        "the data directory {path} has format {found}; this version reads up to {supported}: use a newer kvstore"
    )]
    Newer { path: PathBuf, found: u32, supported: u32 },
    #[error(
        "the disk has no room for a start: {0}. Nothing is lost; make room on it, or raise the quota, and start again"
    )]
    DiskFull(String),
    /// The data is damaged in a way that must not be passed over.
    #[error(
        "the data is damaged: {0}; restore a backup, or move the directory aside to start empty"
    )]
    Corrupt(String),
    /// What was stored may not all be there. The text says what is missing and what to do.
    #[error("{0}")]
    Incomplete(String),
    #[error(
        "the cache can't be used: {0}; correct REDIS_URL, or leave it out to serve without a cache"
    )]
    Cache(String),
    #[error("{0}")]
    Database(String),
    #[error("the data directory can't be opened: {0}")]
    Other(String),
}
