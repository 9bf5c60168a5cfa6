//! Cases for clause C27: restoring entries with their metadata.

use std::sync::Arc;

use kvstore_types::{
    Entry, Header, RestoreBatch, RestoreItem, RestoreOutcome, Revision, Timestamp, Value,
    limits::CLOCK_JUMP_SECONDS_MAX,
};

use super::{
    CaseError,
    assertions::{cases, ensure, ensure_eq},
    test_store::{TestStore, delete, key_of, pattern, put, put_ttl},
};

cases! {
    restore_preserves_values_and_metadata: ["C27", "C24"],
    writes_after_a_restore_are_ordered_after_it: ["C27", "C13", "C16"],
    restore_fails_after_another_write: ["C27"],
    restore_is_idempotent: ["C27"],
    conflicting_key_fails_the_entire_restore_batch: ["C27", "C1"],
    expired_entries_are_invisible_after_a_restore: ["C27", "C17"],
    entries_from_the_far_future_are_rejected: ["C27"],
    restored_entries_survive_reopening: ["C27", "C14"],
}

fn item(
    harness: &TestStore,
    key: &str,
    revision: u64,
    value: Vec<u8>,
) -> Result<RestoreItem, CaseError> {
    let now = harness.now().as_micros();
    let header = Header {
        version: revision % 7 + 1,
        revision: Revision(revision),
        created_at: Timestamp::from_micros(now - 5_000_000_000),
        updated_at: Timestamp::from_micros(
            now - 1_000_000_000 + i64::try_from(revision).unwrap_or(0),
        ),
        expires_at: None,
        value_len: 0,
    };
    Ok(RestoreItem::new(key_of(key)?, header, value.into())?)
}

async fn restore(
    harness: &TestStore,
    expected: Revision,
    items: Vec<RestoreItem>,
) -> Result<RestoreOutcome, CaseError> {
    let batch = Arc::new(RestoreBatch::new(expected, items)?);
    Ok(harness.store.restore(batch).await?)
}

/// Restores entries, and fails the case unless they are accepted.
async fn restore_ok(
    harness: &TestStore,
    expected: Revision,
    items: Vec<RestoreItem>,
) -> Result<Revision, CaseError> {
    match restore(harness, expected, items).await? {
        RestoreOutcome::Restored { applied } => Ok(applied),
        other => {
            Err(CaseError::Failed(format!("expected the entries to be restored, found {other:?}")))
        }
    }
}

/// Returns the store's contents as restore items.
async fn contents(harness: &TestStore) -> Result<Vec<RestoreItem>, CaseError> {
    let entries = harness.contents().await?.into_iter();
    let item = |entry: Entry| {
        let value = Value::from_stored(entry.value.unwrap_or_default(), entry.media_type);
        RestoreItem { key: entry.key, header: entry.header, value }
    };
    Ok(entries.map(item).collect())
}

async fn restore_preserves_values_and_metadata(harness: TestStore) -> Result<(), CaseError> {
    let mut expiring = item(&harness, "c", 300, b"soon".to_vec())?;
    expiring.header.expires_at = Some(harness.now().plus_seconds(1_000));
    let first =
        vec![item(&harness, "a", 500, b"1".to_vec())?, item(&harness, "b", 2, pattern(50_000))?];
    let mut typed = item(&harness, "t", 5, b"{}".to_vec())?;
    typed.value =
        Value::from_stored(typed.value.bytes.clone(), Some(kvstore_types::MediaType::json()));
    let second = vec![expiring, item(&harness, "d", 4, Vec::new())?, typed];
    let applied = restore_ok(&harness, Revision(0), first.clone()).await?;
    ensure_eq!(applied, Revision(500), "the revision after the first batch");
    ensure_eq!(
        restore_ok(&harness, applied, second.clone()).await?,
        Revision(500),
        "the revision after a batch of older entries"
    );
    ensure_eq!(contents(&harness).await?, [first.clone(), second].concat(), "the contents");
    for item in &first {
        ensure_eq!(
            harness.header(item.key.as_str()).await?,
            Some(item.header),
            "the header of {:?}",
            item.key
        );
    }
    harness.advance(1_001);
    ensure_eq!(harness.get("c").await?, None, "the entry that has since expired");
    Ok(())
}

async fn writes_after_a_restore_are_ordered_after_it(harness: TestStore) -> Result<(), CaseError> {
    // Read the key first, to verify that the restore invalidates any cached state.
    ensure_eq!(harness.get("a").await?, None, "the key before the restore");
    let mut ahead = item(&harness, "a", 40, b"1".to_vec())?;
    ahead.header.updated_at = harness.now().plus_seconds(60);
    let before = ahead.header;
    ensure_eq!(
        restore_ok(&harness, Revision(0), vec![ahead]).await?,
        Revision(40),
        "the revision after the restore"
    );
    ensure_eq!(harness.store.applied_revision(), Revision(40), "the applied revision");
    let after = harness.put("a", "2").await?;
    ensure_eq!(after.version, before.version + 1, "the version of an update");
    ensure_eq!(after.created_at, before.created_at, "created_at after an update");
    ensure!(
        after.revision > before.revision,
        "revision {} should be greater than the restored revision {}",
        after.revision,
        before.revision
    );
    ensure!(
        after.updated_at > before.updated_at,
        "updated_at {:?} should be later than the restored {:?}",
        after.updated_at,
        before.updated_at
    );
    Ok(())
}

async fn restore_fails_after_another_write(harness: TestStore) -> Result<(), CaseError> {
    let applied =
        restore_ok(&harness, Revision(0), vec![item(&harness, "a", 9, b"1".to_vec())?]).await?;
    for expected in [Revision(0), applied.next()] {
        let outcome =
            restore(&harness, expected, vec![item(&harness, "b", 5, b"2".to_vec())?]).await?;
        ensure_eq!(
            outcome,
            RestoreOutcome::RevisionMismatch { applied },
            "a batch that expects {expected}"
        );
    }
    harness.put("other", "x").await?;
    harness.delete("other").await?;
    let outcome = restore(&harness, applied, vec![item(&harness, "b", 5, b"2".to_vec())?]).await?;
    ensure!(
        matches!(outcome, RestoreOutcome::RevisionMismatch { applied: now } if now > applied),
        "a batch after another write: {outcome:?}"
    );
    ensure_eq!(harness.get("b").await?, None, "the key from the rejected batches");
    Ok(())
}

async fn restore_is_idempotent(harness: TestStore) -> Result<(), CaseError> {
    let batch =
        vec![item(&harness, "a", 9, b"1".to_vec())?, item(&harness, "b", 7, b"2".to_vec())?];
    let applied = restore_ok(&harness, Revision(0), batch.clone()).await?;
    let before = contents(&harness).await?;
    // A caller that does not know the outcome retries with either the old or the new revision.
    for expected in [Revision(0), applied] {
        ensure_eq!(
            restore_ok(&harness, expected, batch.clone()).await?,
            applied,
            "the result of a retry that expects {expected}"
        );
    }
    let mut more = batch;
    more.push(item(&harness, "c", 8, b"3".to_vec())?);
    ensure_eq!(
        restore_ok(&harness, applied, more).await?,
        applied,
        "the result if some entries already exist"
    );
    let after = contents(&harness).await?;
    ensure_eq!(after.get(..2), Some(&before[..]), "the previously restored entries");
    ensure_eq!(after.len(), 3, "entries");
    Ok(())
}

async fn conflicting_key_fails_the_entire_restore_batch(
    harness: TestStore,
) -> Result<(), CaseError> {
    let existing = harness.put("b", "x").await?;
    let batch =
        vec![item(&harness, "a", 90, b"1".to_vec())?, item(&harness, "b", 70, b"2".to_vec())?];
    match restore(&harness, existing.revision, batch).await? {
        RestoreOutcome::Occupied(failed) => {
            let reported: Vec<_> =
                failed.iter().map(|failed| (failed.index, failed.current)).collect();
            ensure_eq!(reported, vec![(1, Some(existing))], "the reported items");
        }
        other => {
            return Err(CaseError::Failed(format!(
                "expected the key to be occupied, found {other:?}"
            )));
        }
    }
    ensure_eq!(harness.get("a").await?, None, "the other entry of the batch");
    ensure_eq!(harness.store.applied_revision(), existing.revision, "the applied revision");
    Ok(())
}

async fn expired_entries_are_invisible_after_a_restore(
    harness: TestStore,
) -> Result<(), CaseError> {
    let mut expired = item(&harness, "gone", 90, pattern(5_000))?;
    expired.header.expires_at = Some(Timestamp::from_micros(harness.now().as_micros() - 1));
    let batch = vec![expired, item(&harness, "there", 70, b"2".to_vec())?];
    let applied = restore_ok(&harness, Revision(0), batch.clone()).await?;
    ensure_eq!(applied, Revision(90), "the revision of an expired entry should count too");
    ensure_eq!(super::test_store::keys(&harness.contents().await?), vec!["there"], "the keys");
    ensure_eq!(
        restore_ok(&harness, Revision(0), batch).await?,
        applied,
        "the result of a retry, whether or not the entry was reclaimed"
    );
    let recreated = harness.apply(vec![put_ttl("gone", "new", 100)]).await?;
    ensure!(
        recreated.revision > applied,
        "a recreated key should get a later revision: {recreated:?}"
    );
    ensure_eq!(
        recreated.items[0].header.map(|header| header.version),
        Some(1),
        "the version of a recreated key"
    );
    Ok(())
}

async fn entries_from_the_far_future_are_rejected(harness: TestStore) -> Result<(), CaseError> {
    let mut ahead = item(&harness, "b", 3, b"1".to_vec())?;
    ahead.header.updated_at = harness.now().plus_seconds(CLOCK_JUMP_SECONDS_MAX + 60);
    let outcome =
        restore(&harness, Revision(0), vec![item(&harness, "a", 2, b"1".to_vec())?, ahead]).await?;
    ensure_eq!(outcome, RestoreOutcome::Ahead(vec![1]), "the outcome");
    ensure_eq!(harness.contents().await?.len(), 0, "entries");
    Ok(())
}

async fn restored_entries_survive_reopening(harness: TestStore) -> Result<(), CaseError> {
    let batch =
        vec![item(&harness, "a", 90, pattern(5_000))?, item(&harness, "b", 70, b"2".to_vec())?];
    restore_ok(&harness, Revision(0), batch.clone()).await?;
    let harness = harness.reopen().await?;
    ensure_eq!(contents(&harness).await?, batch, "the contents");
    let deleted =
        super::test_store::applied(harness.write(vec![delete("a"), put("c", "3")]).await?)?;
    ensure!(
        deleted.revision > Revision(90),
        "revisions should continue after the restored ones: {deleted:?}"
    );
    Ok(())
}
