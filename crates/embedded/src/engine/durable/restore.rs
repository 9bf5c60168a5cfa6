//! Turns a batch of restored entries, with all their metadata, into one commit record. The store
//! must not have received any other writes.

use kvstore_storage::{EngineError, Position};
use kvstore_types::{RestoreBatch, RestoreOutcome, Timestamp, evaluate_restore};

use crate::{
    engine::revisions::IMPORTED_META_KEY,
    log::{
        applied_state::AppliedState,
        commit_record::{CommitRecord, KeyChange, NewState},
    },
};

pub(crate) fn restore<S: AppliedState>(
    state: &S,
    batch: &RestoreBatch,
    proposed_stamp: Timestamp,
) -> Result<(RestoreOutcome, CommitRecord), EngineError> {
    let current: Vec<_> =
        batch.items().iter().map(|item| state.header(&item.key)).collect::<Result<_, _>>()?;
    let before = state.position();
    let evaluation =
        evaluate_restore(batch, &current, before.revision, before.stamp, proposed_stamp);

    let puts = evaluation.entries.iter().map(|item| KeyChange {
        key: item.key.clone(),
        before: None,
        after: NewState::Put(item.header, item.value.clone()),
    });
    let mut record = CommitRecord {
        position: Position { revision: evaluation.revision, stamp: evaluation.stamp },
        idempotency_bytes: state.idempotency_bytes(),
        keys: puts.collect(),
        ..CommitRecord::default()
    };

    // The source may have issued later revisions, so the next ordinary write must skip them.
    if !record.is_empty() {
        let revision = evaluation.revision.0.to_be_bytes().to_vec();
        record.meta.push((IMPORTED_META_KEY.to_owned(), revision));
    }
    Ok((evaluation.outcome, record))
}
