//! Verification of a checkpoint: every row of its tables is read, so that the engine compares its checksums. It does not know what rows mean.

use std::{ops::ControlFlow, path::Path};

use kvstore_storage::{EngineError, OpenError};
use tokio_util::sync::CancellationToken;

use crate::storage_engine::{ReadMode, Span, StorageEngine, Table};

/// It runs beside a serving node, and caches next to nothing.
const MEMORY_MB: u64 = 32;

/// Reads the database in a directory to its end. Nothing in the directory changes.
///
/// # Errors
/// [`EngineError::Corrupt`] for wrong bytes; [`EngineError::Read`] where it can't be read, or is
/// cancelled.
pub(super) fn verify<T: StorageEngine>(
    path: &Path,
    cancel: &CancellationToken,
) -> Result<(), EngineError> {
    let storage = T::open_read_only(path, MEMORY_MB).map_err(|error| match error {
        OpenError::Corrupt(detail) => EngineError::Corrupt(detail),
        error => EngineError::Read(error.to_string()),
    })?;
    let visit = |_: &[u8], _: &[u8]| {
        if cancel.is_cancelled() {
            Err(EngineError::Read("the check was cancelled".into()))
        } else {
            Ok(ControlFlow::<()>::Continue(()))
        }
    };
    [Table::Entries, Table::Values, Table::Expiry, Table::Requests, Table::Meta]
        .into_iter()
        .try_for_each(|table| {
            storage.scan(table, Span::default(), None, ReadMode::Uncached, visit).map(drop)
        })
}
