//! An error with a specific exit code, and the exit codes for the errors of the storage crates.

use std::io;

use kvstore_archive::ArchiveError;
use kvstore_storage::{BackupError, OpenError};
use rustix::io::Errno;

use crate::exit::Exit;

const THREAD_LIMIT: &str = "cannot start another thread; raise the thread limit, which is set by \
    `ulimit -u`, by TasksMax= in a systemd unit, or by the PID limit of a container";

/// An error with a specific exit code.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct FatalError {
    exit: Exit,
    message: String,
}

impl FatalError {
    pub(crate) fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, message: message.into() }
    }

    pub(crate) const fn exit(&self) -> Exit {
        self.exit
    }
}

impl From<OpenError> for FatalError {
    fn from(error: OpenError) -> Self {
        let exit = match &error {
            OpenError::InUse(_)
            | OpenError::Unusable { .. }
            | OpenError::NotPermitted { .. }
            | OpenError::NotADataDir { .. }
            | OpenError::NotEmpty { .. }
            | OpenError::Newer { .. } => Exit::DataDir,
            OpenError::Corrupt(_) | OpenError::Incomplete(_) => Exit::Corrupt,
            OpenError::Cache(_) | OpenError::Database(_) => Exit::Error,
            OpenError::DiskFull(_) | OpenError::Other(_) => Exit::DataDir,
        };

        if is_thread_limit(&error) {
            return Self::new(exit, THREAD_LIMIT);
        }

        let mut text = error.to_string();
        if matches!(error, OpenError::Unusable { .. }) && text.contains("Read-only file system") {
            text.push_str(
                ". To let the systemd unit write to this directory, run `systemctl edit kvstore` \
                 and add it to ReadWritePaths= (see kvstore.env)",
            );
        }

        Self::new(exit, text)
    }
}

impl From<BackupError> for FatalError {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Open(error) => error.into(),
            BackupError::Corrupt(_) => Self::new(Exit::Corrupt, error.to_string()),
            BackupError::Format { .. }
            | BackupError::UnusableDirectory { .. }
            | BackupError::Read { .. }
            | BackupError::Write { .. }
            | BackupError::Remove { .. } => Self::new(Exit::DataDir, error.to_string()),
        }
    }
}

impl From<ArchiveError> for FatalError {
    fn from(error: ArchiveError) -> Self {
        let exit = match &error {
            ArchiveError::Storage(error) => match kvstore_objects::error_kind(error) {
                kvstore_objects::StorageErrorKind::Misconfigured => Exit::Error,
                kvstore_objects::StorageErrorKind::Unreachable => Exit::Unreachable,
            },
            ArchiveError::OtherStore { .. } | ArchiveError::Rejected(_) => Exit::Error,
            ArchiveError::Empty(_)
            | ArchiveError::UnsupportedFormat(_)
            | ArchiveError::Local(_) => Exit::DataDir,
            ArchiveError::Missing(_)
            | ArchiveError::Corrupt { .. }
            | ArchiveError::Incomplete(_) => Exit::Corrupt,
        };
        Self::new(exit, error.to_string())
    }
}

/// Opening a store starts threads in many places. Nothing else in it fails with `EAGAIN`, except for
/// locks, which have their own errors.
fn is_thread_limit(error: &OpenError) -> bool {
    let (OpenError::Other(reason) | OpenError::Unusable { reason, .. }) = error else {
        return false;
    };
    reason.ends_with(&io::Error::from(Errno::AGAIN).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_to_start_a_thread_names_the_thread_limit() {
        let reason = std::io::Error::from_raw_os_error(11).to_string();
        for error in [
            OpenError::Other(reason.clone()),
            OpenError::Other(format!("the log in /data/wal: {reason}")),
            OpenError::Unusable { path: "/data".into(), reason },
        ] {
            let error = FatalError::from(error);
            let message = error.to_string();
            assert!(
                message.contains("thread limit") && !message.contains("directory"),
                "{message}"
            );
            assert_eq!(error.exit(), Exit::DataDir);
        }

        // RocksDB reports a held lock with the same system error, but without its number.
        let locked = OpenError::Other("While lock file: Resource temporarily unavailable".into());
        assert!(!FatalError::from(locked).to_string().contains("thread"));
    }

    /// If the data directory is moved outside the paths that the systemd unit allows, the error
    /// must explain why it is read-only.
    #[test]
    fn read_only_data_dir_error_suggests_read_write_paths() {
        let message_for = |code| {
            let reason = std::io::Error::from_raw_os_error(code).to_string();
            FatalError::from(OpenError::Unusable { path: "/srv/kvstore".into(), reason })
                .to_string()
        };
        let (read_only, is_a_directory) = (message_for(30), message_for(21));
        assert!(
            read_only.contains("/srv/kvstore") && read_only.contains("ReadWritePaths="),
            "{read_only}"
        );
        assert!(!is_a_directory.contains("ReadWritePaths="), "{is_a_directory}");
    }
}
