//! A restored store begins without the tokens of the one that it was made from: whoever has the copy need not be let in.

use kvstore_storage::{EngineError, Position};
use kvstore_types::Key;

use super::database::Database;
use crate::{
    engine::ReadTier,
    log::commit_record::{After, CommitRecord, KeyChange, Stored, is_out_of_line},
};

/// Deletes the access document, where there is one.
pub(crate) fn forget_access(database: &Database) -> Result<(), EngineError> {
    let key = Key::of_access_document();
    let Some(header) = database.stored_header(&key, ReadTier::Disk)? else { return Ok(()) };
    let before = database.position();
    let revision = before.revision.next();
    let stored = Stored { revision: header.revision, expires_at: header.expires_at, is_out_of_line: is_out_of_line(header.value_len) };
    database.commit(CommitRecord {
        position: Position { revision, ..before },
        request_bytes: database.request_bytes(),
        keys: vec![KeyChange { key, before: Some(stored), after: After::Deleted(revision) }],
        ..CommitRecord::default()
    })
}
