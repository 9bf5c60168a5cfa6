//! Reads the storage engine's `meta` table, which holds named values and the [`AppliedLogTip`].

use bytes::Bytes;
use kvstore_storage::{EngineError, RecordId};

use crate::tables::{
    ReadMode, StorageEngine, Table,
    applied_tip::AppliedLogTip,
    layout::{POSITION_KEY, meta_key},
};

/// Returns the ID of the last log record that was written to the storage engine, and the store's
/// counters after that record.
pub(crate) fn stored_tip(storage: &impl StorageEngine) -> Result<AppliedLogTip, EngineError> {
    let stored = storage.get(Table::Meta, POSITION_KEY, None, ReadMode::Cached)?;
    decode_tip(stored.as_deref())
}

pub(crate) fn stored_meta(
    storage: &impl StorageEngine,
    name: &str,
) -> Result<Option<Bytes>, EngineError> {
    let stored = storage.get(Table::Meta, &meta_key(name), None, ReadMode::Cached)?;
    Ok(stored.as_deref().map(Bytes::copy_from_slice))
}

/// Decodes a stored [`AppliedLogTip`]. A storage engine that was never written to has none, which
/// yields the default.
pub(crate) fn decode_tip(stored: Option<&[u8]>) -> Result<AppliedLogTip, EngineError> {
    Ok(stored.map(AppliedLogTip::decode).transpose()?.unwrap_or_default())
}

/// Returns the last record that the storage engine has flushed.
pub(crate) fn last_flushed_record(storage: &impl StorageEngine) -> Result<RecordId, EngineError> {
    let stored = storage.get_flushed(Table::Meta, POSITION_KEY)?;
    Ok(decode_tip(stored.as_deref())?.record)
}
