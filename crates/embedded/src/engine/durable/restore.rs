//! Turns a batch of restored entries, with all their metadata, into one commit record. The store
//! must not have received any other writes.

use kvstore_storage::{EngineError, Position};
use kvstore_types::{RestoreBatch, RestoreOutcome, Timestamp, evaluate_restore};

use crate::log::{
    applied_state::AppliedState,
    commit_record::{CommitRecord, KeyChange, NewState},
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
    let record = CommitRecord {
        position: Position { revision: evaluation.revision, stamp: evaluation.stamp },
        idempotency_bytes: state.idempotency_bytes(),
        keys: puts.collect(),
        ..CommitRecord::default()
    };
    Ok((evaluation.outcome, record))
}
