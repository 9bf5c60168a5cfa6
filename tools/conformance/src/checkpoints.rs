//! Cases for C26: a checkpoint contains all acknowledged writes, contains no partial batch and is
//! immutable. These cases are skipped for a store without checkpoints.

use std::io::Read;

use kvstore_types::Entry;

use super::{
    CaseError,
    assertions::{cases, ensure, ensure_eq},
    test_store::{TestStore, delete, pattern, put, put_ttl},
};
use kvstore_storage::{Checkpoint, StoreError};

cases! {
    checkpoint_contains_acknowledged_writes_and_is_immutable: ["C26"],
    checkpoint_during_writes_is_consistent: ["C26", "C1"],
}

async fn checkpoint(harness: &TestStore) -> Result<Checkpoint, CaseError> {
    const UNSUPPORTED: &str = "the store does not support checkpoints";
    match harness.store.maintenance().ok_or(CaseError::Skipped(UNSUPPORTED))?.checkpoint().await {
        Err(StoreError::NotSupported(_)) => Err(CaseError::Skipped(UNSUPPORTED)),
        created => Ok(created?),
    }
}

async fn checkpoint_contains_acknowledged_writes_and_is_immutable(
    harness: TestStore,
) -> Result<(), CaseError> {
    let idempotent_items = vec![
        put("small", "1"),
        put("large", pattern(50_000)),
        put_ttl("mortal", pattern(5000), 1_000),
    ];
    harness.write_with_idempotency_key(idempotent_items.clone(), "once").await?;
    harness.apply(vec![put("small", "2"), put("gone", "1")]).await?;
    harness.delete("gone").await?;
    let (before, revision) = (harness.contents().await?, harness.store.applied_revision());
    let created = checkpoint(&harness).await?;
    ensure!(
        created.position().revision >= revision,
        "the checkpoint ends at revision {}, but {revision} was applied",
        created.position().revision
    );
    ensure!(
        !created.identity().is_empty() && !created.files().is_empty(),
        "the checkpoint must identify its store and list its files"
    );

    harness
        .apply(vec![
            put("small", "3"),
            put("large", pattern(9_000)),
            put("late", "1"),
            delete("mortal"),
        ])
        .await?;
    for file in created.files() {
        let mut bytes = Vec::new();
        created.open(file)?.read_to_end(&mut bytes)?;
        ensure_eq!(bytes.len() as u64, file.bytes, "the length of {}", file.name);
    }
    let restored = harness.open_checkpoint(created).await?;
    ensure_eq!(restored.contents().await?, before, "the contents of the checkpoint");
    ensure_eq!(restored.store.applied_revision(), revision, "the revision of the checkpoint");
    ensure_eq!(
        restored.write_with_idempotency_key(idempotent_items.clone(), "once").await?,
        harness.write_with_idempotency_key(idempotent_items, "once").await?,
        "the outcome of a retry"
    );
    ensure!(
        restored.put("small", "4").await?.revision > revision,
        "the store opened from the checkpoint must accept writes"
    );
    ensure_eq!(
        harness.value("small").await?.as_deref(),
        Some(&b"3"[..]),
        "the value in the original store"
    );
    Ok(())
}

async fn checkpoint_during_writes_is_consistent(harness: TestStore) -> Result<(), CaseError> {
    drop(checkpoint(&harness).await?);
    let writing = harness.keep_writing(|harness, round| async move {
        let mut large = round.to_be_bytes().to_vec();
        large.resize(6_000, 7);
        harness.apply(vec![put("left", round.to_be_bytes()), put("right", large)]).await.map(drop)
    });
    // Wait until a write has been acknowledged before taking the first checkpoint.
    while harness.value("left").await?.is_none() {
        kvstore_testkit::pause().await;
    }
    let revision = |entry: Option<&Entry>| entry.map(|entry| entry.header.revision);
    for checkpoint_number in 0..4 {
        let before = revision(harness.get("left").await?.as_ref());
        let restored = harness.open_checkpoint(checkpoint(&harness).await?).await?;
        let found = restored.get_many(&["left", "right"]).await?;
        let [left, right] = [0, 1].map(|index| found.get(index).and_then(Option::as_ref));
        ensure!(
            revision(left) >= before,
            "checkpoint {checkpoint_number} is missing the acknowledged revision {before:?}: \
             {left:?}"
        );
        ensure_eq!(
            revision(left),
            revision(right),
            "the revisions of one batch in checkpoint {checkpoint_number}"
        );
        let value = |entry: Option<&Entry>| {
            entry.and_then(|entry| entry.value.as_ref()?.get(..8).map(<[u8]>::to_vec))
        };
        ensure_eq!(
            value(left),
            value(right),
            "the values of one batch in checkpoint {checkpoint_number}"
        );
    }
    writing.stop().await
}
