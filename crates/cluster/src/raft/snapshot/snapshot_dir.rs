//! A directory that contains a checkpoint, either created locally or received from another node.
//! The directory is removed on drop, regardless of how the transfer ends.

use std::{fs, io, path::PathBuf, sync::Arc};

use kvstore_embedded::replication::{Replica, SnapshotOrigin, deliberate_bug};
use kvstore_types::DecodeError;
use tokio_util::sync::CancellationToken;

pub(crate) struct SnapshotDir {
    pub(crate) path: PathBuf,
}

impl SnapshotDir {
    /// Returns the session name, which identifies the messages of one transfer.
    pub(super) fn session(&self) -> &str {
        self.path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
    }

    /// Verifies all files on a blocking thread. Dropping the future cancels the verification.
    pub(super) async fn verify(
        self: &Arc<Self>,
        replica: &Arc<dyn Replica>,
        origin: SnapshotOrigin,
    ) -> io::Result<()> {
        if deliberate_bug::is_enabled("sends-unverified-copies") {
            return Ok(());
        }

        let cancel = CancellationToken::new();
        let snapshot = Arc::clone(self);
        let replica = Arc::clone(replica);
        let _cancel_on_drop = cancel.clone().drop_guard();

        let verified =
            tokio::task::spawn_blocking(move || replica.verify(&snapshot.path, origin, &cancel));
        verified.await.map_err(io::Error::other)?.map_err(io::Error::other)
    }
}

impl Drop for SnapshotDir {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %self.path.display(), %error, "cannot remove a snapshot \
                directory");
        }
    }
}

pub(super) fn invalid_data(error: DecodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
