//! A backup: a consistent copy of the whole store, as a list of named byte streams.

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_storage::{Checkpoint, Position, Reservation, StoreError};
use kvstore_types::{
    KeyRange,
    backup::{BackupFile, Manifest},
    limits::{BACKUP_PIECE_BYTES, BACKUP_PIECES_MAX},
};
use tokio_util::sync::CancellationToken;

use crate::{
    BackupTransfer, Permission, Service, ServiceError, Session, backup_limiter::BackupPermit,
    limits::CHECKPOINT_WAIT_MS_MAX,
};

/// A backup that can be read. The copy, and the turn, are given back when it is dropped.
#[derive(Debug)]
pub struct PreparedBackup {
    manifest: Manifest,
    checkpoint: Checkpoint,
    chunk_reservation: Arc<Reservation>,
    permit: BackupPermit,
}

impl PreparedBackup {
    /// What the backup is of, and its files in the order in which they are to be sent.
    #[must_use]
    pub const fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// How it goes on: for whoever hands it to the client.
    #[must_use]
    pub fn transfer(&self) -> Arc<BackupTransfer> {
        Arc::clone(&self.permit.transfer)
    }

    /// The memory of its pieces: to be held until the last one has left.
    #[must_use]
    pub fn chunk_reservation(&self) -> Arc<Reservation> {
        Arc::clone(&self.chunk_reservation)
    }

    /// Opens one of its files. Reading blocks.
    ///
    /// # Errors
    /// The system refused.
    pub fn open(&self, file: &BackupFile) -> io::Result<impl io::Read + use<>> {
        self.checkpoint.open(file)
    }
}

impl Session<'_> {
    /// Makes a backup. Every write acknowledged before the call is in it.
    ///
    /// # Errors
    /// As many as can be are under way, no memory is left for it, or the store can't make one.
    pub async fn backup(&self) -> Result<PreparedBackup, ServiceError> {
        self.caller.check_range(Permission::Read, &KeyRange::all())?;
        tracing::info!(by = self.caller.name(), "a backup was asked for");
        self.begin_backup(&self.caller.revocation()).await
    }
}

impl Service {
    /// A backup that breaks off once `ended` is cancelled.
    pub(crate) async fn begin_backup(
        &self,
        cancellation: &CancellationToken,
    ) -> Result<PreparedBackup, ServiceError> {
        let permit = self
            .backups
            .acquire(Instant::now(), cancellation)
            .ok_or(ServiceError::TooManyBackups)?;
        // One piece more is being filled.
        let chunk_reservation =
            self.reserve((BACKUP_PIECE_BYTES * (BACKUP_PIECES_MAX + 1)) as u64)?;
        // A task of its own: where the caller goes away or has waited enough, the copy is made all the same, and the turn is its until then.
        let store = Arc::clone(&self.store);
        let task =
            tokio::spawn(async move { (store.checkpoint().await, permit, chunk_reservation) });
        let result =
            tokio::time::timeout(Duration::from_millis(CHECKPOINT_WAIT_MS_MAX), task).await;
        let result = result
            .map_err(|_| StoreError::Checkpoint("it took too long; the disk may be busy".into()))?;
        let (checkpoint, permit, chunk_reservation) =
            result.map_err(|error| StoreError::Checkpoint(error.to_string()))?;
        let checkpoint = checkpoint?;
        let Position { revision, stamp } = checkpoint.position();
        let files = checkpoint.files().to_vec();
        let manifest =
            Manifest::new(env!("CARGO_PKG_VERSION"), checkpoint.identity(), revision, stamp, files);
        Ok(PreparedBackup {
            manifest,
            checkpoint,
            chunk_reservation: Arc::new(chunk_reservation),
            permit,
        })
    }
}
