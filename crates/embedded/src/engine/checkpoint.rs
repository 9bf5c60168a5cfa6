//! Creates engine checkpoints for backups and archives.

use kvstore_storage::{Checkpoint, EngineError, RejectionReason, StoreError};

use crate::{
    disk::{file_system::supports_hard_links, free_space::WriteAvailability},
    engine::Engine,
};

const NO_HARD_LINKS_MESSAGE: &str = "backups require hard links, which the file system of the \
    data directory does not support; use `kvstore export` to write all entries to a file instead";

/// Creates a checkpoint. Blocks while the engine flushes its in-memory data.
///
/// A checkpoint is rejected if disk space is low, because the flush needs space and the files that
/// the checkpoint links to cannot be freed.
pub(crate) fn create(engine: &impl Engine) -> Result<Checkpoint, StoreError> {
    match engine.write_availability() {
        WriteAvailability::Available => {}
        WriteAvailability::Low(shortage) | WriteAvailability::Full(shortage) => {
            return Err(shortage.into());
        }
        WriteAvailability::Corrupt => return Err(RejectionReason::DataDamaged.into()),
    }

    let (Some(parent_dir), Some(identity)) = (engine.checkpoint_dir(), engine.identity()) else {
        return Err(StoreError::NotSupported("this store has no files to copy"));
    };

    Checkpoint::create(&parent_dir, identity, |dir| {
        // Read the position first. The checkpoint then contains everything up to this position, and
        // possibly some later writes.
        let position = engine.position();
        match engine.checkpoint(dir) {
            Ok(()) => Ok(position),
            Err(EngineError::Corrupt(detail)) => Err(StoreError::Corrupt(detail)),
            Err(_) if !supports_hard_links(&parent_dir) => {
                Err(StoreError::NotSupported(NO_HARD_LINKS_MESSAGE))
            }
            Err(error) => Err(StoreError::Checkpoint(error.to_string())),
        }
    })
}
