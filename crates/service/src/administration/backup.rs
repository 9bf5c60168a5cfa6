//! Creates backups. A backup is a consistent checkpoint of the whole store, exposed as a list of
//! named byte streams.

use std::{
    io,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use kvstore_storage::{Checkpoint, Position, Reservation, Store, StoreError, StoreState};
use kvstore_structures::{Permission, ServiceError};
use kvstore_types::{
    KeyRange,
    backup::{BackupFile, Manifest},
    limits::{BACKUP_PIECE_BYTES, BACKUP_PIECES_MAX},
};
use tokio_util::sync::CancellationToken;

use crate::{
    BackupTransfer, Service, Session,
    admission::backup_limiter::BackupPermit,
    limits::{BACKUP_ON_FULL_DISK_SECONDS_MAX, CHECKPOINT_WAIT_MS_MAX},
};

/// A backup that is ready to be read. Dropping it releases the checkpoint and the backup permit.
#[derive(Debug)]
pub struct PreparedBackup {
    manifest: Manifest,
    checkpoint: Checkpoint,
    chunk_reservation: Arc<Reservation>,
    permit: BackupPermit,
}

impl PreparedBackup {
    /// Returns the manifest, which identifies the backup and lists its files in the order in which
    /// to send them.
    #[must_use]
    pub const fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Returns the handle with which the sender reports the client's progress.
    #[must_use]
    pub fn transfer(&self) -> Arc<BackupTransfer> {
        Arc::clone(&self.permit.transfer)
    }

    /// Returns the memory reservation for the chunks, which must be held until the last chunk has
    /// been sent.
    #[must_use]
    pub fn chunk_reservation(&self) -> Arc<Reservation> {
        Arc::clone(&self.chunk_reservation)
    }

    /// Opens one of the backup's files. Reads from it are blocking.
    ///
    /// # Errors
    /// Fails if the file cannot be opened.
    pub fn open(&self, file: &BackupFile) -> io::Result<impl io::Read + use<>> {
        self.checkpoint.open(file)
    }
}

impl Session<'_> {
    /// Creates a backup that contains every write acknowledged before this call.
    ///
    /// # Errors
    /// Fails if too many backups are in progress, the memory budget is exhausted, or the store
    /// cannot create a checkpoint.
    pub async fn backup(&self) -> Result<PreparedBackup, ServiceError> {
        self.caller.check_range(Permission::Read, &KeyRange::all())?;
        tracing::info!(by = self.caller.name(), "backup requested");
        self.begin_backup(&self.caller.revocation()).await
    }
}

impl Service {
    /// Creates a backup that is aborted when `cancellation` is canceled.
    pub(crate) async fn begin_backup(
        &self,
        cancellation: &CancellationToken,
    ) -> Result<PreparedBackup, ServiceError> {
        let permit = self.backups.acquire(Instant::now(), cancellation);
        let permit = permit.ok_or(ServiceError::TooManyBackups)?;
        // Reserve one extra chunk for the one that is being filled.
        let chunk_reservation =
            self.reserve((BACKUP_PIECE_BYTES * (BACKUP_PIECES_MAX + 1)) as u64)?;

        let CheckpointAttempt { checkpoint, permit, chunk_reservation } =
            self.checkpoint_in_background(permit, chunk_reservation).await?;
        let checkpoint = checkpoint?;

        let transfer = Arc::downgrade(&permit.transfer);
        tokio::spawn(abort_if_disk_fills(Arc::downgrade(&self.store), transfer));

        let manifest = manifest_of(&checkpoint);
        let chunk_reservation = Arc::new(chunk_reservation);
        Ok(PreparedBackup { manifest, checkpoint, chunk_reservation, permit })
    }

    /// The checkpoint is created even if the caller disconnects or times out, so a separate task
    /// holds the permit until it is finished.
    async fn checkpoint_in_background(
        &self,
        permit: BackupPermit,
        chunk_reservation: Reservation,
    ) -> Result<CheckpointAttempt, StoreError> {
        let store = Arc::clone(&self.store);
        let task = tokio::spawn(async move {
            let checkpoint = checkpoint(&*store).await;
            CheckpointAttempt { checkpoint, permit, chunk_reservation }
        });

        match tokio::time::timeout(Duration::from_millis(CHECKPOINT_WAIT_MS_MAX), task).await {
            Ok(joined) => joined.map_err(|error| StoreError::Checkpoint(error.to_string())),
            Err(_) => Err(StoreError::Checkpoint("timed out; the disk may be busy".into())),
        }
    }
}

/// The result of the task that creates a checkpoint, and the resources that it has held.
struct CheckpointAttempt {
    checkpoint: Result<Checkpoint, StoreError>,
    permit: BackupPermit,
    chunk_reservation: Reservation,
}

fn manifest_of(checkpoint: &Checkpoint) -> Manifest {
    let Position { revision, stamp } = checkpoint.position();
    let files = checkpoint.files().to_vec();
    Manifest::new(env!("CARGO_PKG_VERSION"), checkpoint.identity(), revision, stamp, files)
}

async fn checkpoint(store: &dyn Store) -> Result<Checkpoint, StoreError> {
    let reason = "the data is stored in PostgreSQL; back it up with PostgreSQL's own tools (pg_dump, \
        pg_basebackup)";
    store.maintenance().ok_or(StoreError::NotSupported(reason))?.checkpoint().await
}

/// Aborts a backup if the disk stays full, because no space can be reclaimed while its checkpoint
/// links to the data files.
async fn abort_if_disk_fills(store: Weak<dyn Store>, transfer: Weak<BackupTransfer>) {
    let mut full_seconds = 0;
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let Some(store) = store.upgrade() else { return };
        let Some(transfer) = transfer.upgrade() else { return };

        let is_full = store.status().state == StoreState::DiskFull;
        full_seconds = if is_full { full_seconds + 1 } else { 0 };
        if full_seconds == BACKUP_ON_FULL_DISK_SECONDS_MAX {
            tracing::warn!("aborting a backup, because it keeps a full disk from being freed");
            transfer.revoked().cancel();
            return;
        }
    }
}
