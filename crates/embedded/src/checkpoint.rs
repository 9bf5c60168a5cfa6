//! Checkpoints of an engine, for backups and archives.

use kvstore_storage::{Checkpoint, EngineError, Reason, StoreError};

use crate::{
    disk::file_system::supports_hard_links,
    engine::{Engine, WriteAvailability},
};

const NO_HARD_LINKS_MESSAGE: &str = "the file system of the data directory has no hard links, which a backup is made with; `kvstore export` writes all entries to a file";

/// Refuses a checkpoint that the disk has no room for: memory is written to disk first, and what a copy holds on to can't be freed.
pub(crate) fn check_disk_space(engine: &impl Engine) -> Result<(), StoreError> {
    match engine.write_availability() {
        WriteAvailability::Available => Ok(()),
        WriteAvailability::Low(shortage) | WriteAvailability::Full(shortage) => {
            Err(shortage.into())
        }
        WriteAvailability::Corrupt => Err(Reason::DataDamaged.into()),
    }
}

/// Blocks while the engine writes what it only has in memory.
pub(crate) fn create(engine: &impl Engine) -> Result<Checkpoint, StoreError> {
    let (Some(parent_dir), Some(identity)) = (engine.checkpoint_dir(), engine.identity()) else {
        return Err(StoreError::NotSupported("this store has no files to copy"));
    };
    Checkpoint::create(&parent_dir, identity, |dir| {
        // Asked before: what was applied up to here is in the copy, and some of what comes now may be.
        let position = engine.position();
        engine.checkpoint(dir).map(|()| position).map_err(|error| match error {
            EngineError::Corrupt(detail) => StoreError::Corrupt(detail),
            _ if !supports_hard_links(&parent_dir) => {
                StoreError::NotSupported(NO_HARD_LINKS_MESSAGE)
            }
            error => StoreError::Checkpoint(error.to_string()),
        })
    })
}
