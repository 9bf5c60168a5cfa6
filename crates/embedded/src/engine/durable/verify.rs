//! Verifies a checkpoint by reading every row, which makes the storage engine check its checksums.
//! The rows are not interpreted.

use std::{ops::ControlFlow, path::Path};

use kvstore_storage::{EngineError, OpenError};
use tokio_util::sync::CancellationToken;

use crate::tables::{ReadMode, ScanRange, StorageEngine, Table};

/// Verification runs while the node serves requests, so it uses very little cache.
const MEMORY_MB: u64 = 32;

/// Reads the entire database in a directory without modifying it.
///
/// # Errors
/// Returns [`EngineError::Corrupt`] if the data is corrupt, and [`EngineError::Read`] if it cannot
/// be read or the check is canceled.
pub(super) fn verify<T: StorageEngine>(
    path: &Path,
    cancel: &CancellationToken,
) -> Result<(), EngineError> {
    let storage = T::open_read_only(path, MEMORY_MB).map_err(|error| match error {
        OpenError::Corrupt(detail) => EngineError::Corrupt(detail),
        error => EngineError::Read(error.to_string()),
    })?;

    for table in [Table::Entries, Table::Values, Table::Expiry, Table::Idempotency, Table::Meta] {
        storage.scan(table, ScanRange::default(), None, ReadMode::Uncached, |_, _| {
            if cancel.is_cancelled() {
                return Err(EngineError::Read("the check was canceled".into()));
            }
            Ok(ControlFlow::<()>::Continue(()))
        })?;
    }
    Ok(())
}
