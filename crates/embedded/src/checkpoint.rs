//! Checkpoints of an engine, for backups and archives.

use kvstore_storage::{Checkpoint, EngineError, Reason, StoreError};

use crate::{
    disk::file_system::takes_links,
    engine::{Engine, WriteAvailability},
};

const NO_LINKS: &str = "the file system of the data directory has no hard links, which a backup is made with; `kvstore export` writes all entries to a file";

/// Refuses a checkpoint that the disk has no room for: memory is written to disk first, and what a copy holds on to can't be freed.
pub(crate) fn check_room(engine: &impl Engine) -> Result<(), StoreError> {
    match engine.room() {
        WriteAvailability::Enough => Ok(()),
        WriteAvailability::Low(shortage) | WriteAvailability::Full(shortage) => {
            Err(shortage.into())
        }
        WriteAvailability::Damaged => Err(Reason::DataDamaged.into()),
    }
}

/// Blocks while the engine writes what it only has in memory.
pub(crate) fn make(engine: &impl Engine) -> Result<Checkpoint, StoreError> {
    let (Some(folder), Some(identity)) = (engine.checkpoints(), engine.identity()) else {
        return Err(StoreError::NotSupported("this store has no files to copy"));
    };
    Checkpoint::make(&folder, identity, |dir| {
        // Asked before: what was applied up to here is in the copy, and some of what comes now may be.
        let position = engine.position();
        engine.checkpoint(dir).map(|()| position).map_err(|error| match error {
            EngineError::Damaged(detail) => StoreError::Damaged(detail),
            _ if !takes_links(&folder) => StoreError::NotSupported(NO_LINKS),
            error => StoreError::Checkpoint(error.to_string()),
        })
    })
}
