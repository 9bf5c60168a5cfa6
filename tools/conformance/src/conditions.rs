//! Cases for C11 and for each individual condition, with one writer at a time.

use kvstore_storage::{BusyKeys, StoreError};
use kvstore_types::{FailedCondition, Item, Kind, Mutation, Outcome, Revision};

use super::{
    CaseError,
    assertions::{cases, ensure, ensure_eq},
    test_store::{
        TestStore, delete, failed_conditions, if_absent, if_present, if_revision, key_of, put,
    },
};

cases! {
    each_condition_passes_and_fails_as_specified: ["C10", "C11"],
    every_failed_item_is_reported: ["C11"],
    condition_sees_concurrent_writes_with_a_frozen_clock: ["C2", "C10"],
    revision_detects_a_recreated_key_but_version_does_not: ["C10", "C13"],
    key_lock_changes_no_outcome: ["C38"],
    missing_key_shows_whether_it_was_written: ["C39"],
}

#[expect(clippy::too_many_lines, reason = "a test lists its cases in one place")]
async fn each_condition_passes_and_fails_as_specified(harness: TestStore) -> Result<(), CaseError> {
    let old = harness.put("there", "1").await?.revision;
    let current_revision = harness.put("there", "2").await?.revision;
    type Conditional = fn(Revision, Revision, Item) -> Item;
    let table: [(&str, Conditional, bool, bool); 5] = [
        ("absent", |_, _, item| if_absent(item), false, true),
        ("present", |_, _, item| if_present(item), true, false),
        (
            "the current revision",
            |_, current_revision, item| if_revision(current_revision, item),
            true,
            false,
        ),
        ("an older revision", |old, _, item| if_revision(old, item), false, false),
        (
            "a later revision",
            |_, current_revision, item| if_revision(Revision(current_revision.0 + 1_000_000), item),
            false,
            false,
        ),
    ];
    let (mut old, mut current_revision) = (old, current_revision);
    for (name, condition, passes_if_present, passes_if_missing) in table {
        for deletes in [false, true] {
            let write = |key: &str| if deletes { delete(key) } else { put(key, "3") };
            let before = harness.get("there").await?;
            let outcome =
                harness.write(vec![condition(old, current_revision, write("there"))]).await?;
            if passes_if_present {
                let done = super::test_store::applied(outcome)?;
                let kind = if deletes { Kind::Deleted } else { Kind::Updated };
                ensure_eq!(
                    done.items.first().map(|item| item.kind),
                    Some(kind),
                    "condition '{name}' on an existing key"
                );
                (old, current_revision) = (
                    harness.put("there", "1").await?.revision,
                    harness.put("there", "2").await?.revision,
                );
            } else {
                let current = before.as_ref().map(|entry| entry.header);
                ensure_eq!(
                    failed_conditions(outcome)?,
                    vec![FailedCondition { index: 0, current }],
                    "condition '{name}' on an existing key"
                );
                ensure_eq!(
                    harness.get("there").await?,
                    before,
                    "the key after condition '{name}' failed"
                );
            }
            let outcome =
                harness.write(vec![condition(old, current_revision, write("none"))]).await?;
            match (passes_if_missing, deletes) {
                (false, _) => {
                    ensure_eq!(
                        failed_conditions(outcome)?,
                        vec![FailedCondition { index: 0, current: None }],
                        "condition '{name}' on a missing key"
                    );
                }
                (true, true) => ensure_eq!(
                    outcome,
                    Outcome::Unchanged,
                    "condition '{name}' on the delete of a missing key"
                ),
                (true, false) => {
                    ensure_eq!(
                        super::test_store::applied(outcome)?.items[0].kind,
                        Kind::Created,
                        "condition '{name}' on the put of a missing key"
                    );
                    harness.delete("none").await?;
                }
            }
            ensure_eq!(
                harness.get("none").await?,
                None,
                "the missing key after condition '{name}'"
            );
        }
    }
    Ok(())
}

async fn every_failed_item_is_reported(harness: TestStore) -> Result<(), CaseError> {
    let (a, c) = (harness.put("a", "1").await?, harness.put("c", "1").await?);
    let before = harness.contents().await?;
    let items = vec![
        if_absent(put("a", "2")),
        if_absent(put("b", "2")),
        if_revision(a.revision, delete("c")),
        if_present(put("d", "2")),
        put("e", "2"),
        if_revision(c.revision, put("f", "2")),
    ];
    let expected = [(0, Some(a)), (2, Some(c)), (3, None), (5, None)]
        .map(|(index, current)| FailedCondition { index, current });
    ensure_eq!(
        failed_conditions(harness.write(items).await?)?,
        expected.to_vec(),
        "the failed items with their current headers"
    );
    ensure_eq!(harness.contents().await?, before, "the contents after the failed batch");
    Ok(())
}

async fn condition_sees_concurrent_writes_with_a_frozen_clock(
    harness: TestStore,
) -> Result<(), CaseError> {
    // The clock is frozen, and every batch depends on the previous one. Because they are sent
    // concurrently, they may be committed as one group.
    for round in 0..20 {
        let key = format!("chain-{round}");
        let outcomes = harness
            .race(8, |harness, task| {
                let item = if task % 2 == 0 {
                    if_absent(put(&key, task.to_string()))
                } else {
                    if_present(delete(&key))
                };
                async move { harness.write(vec![item]).await }
            })
            .await?;
        let created = outcomes
            .iter()
            .step_by(2)
            .filter(|outcome| matches!(outcome, Outcome::Applied(_)))
            .count();
        let deleted = outcomes
            .iter()
            .skip(1)
            .step_by(2)
            .filter(|outcome| matches!(outcome, Outcome::Applied(_)))
            .count();
        let existing = usize::from(harness.get(&key).await?.is_some());
        ensure!(created >= 1, "the first create must be applied: {outcomes:?}");
        ensure_eq!(
            created,
            deleted + existing,
            "each create after the first must follow a delete: {outcomes:?}"
        );
    }
    Ok(())
}

async fn revision_detects_a_recreated_key_but_version_does_not(
    harness: TestStore,
) -> Result<(), CaseError> {
    let first = harness.put("lock", "mine").await?;
    harness.delete("lock").await?;
    let second = harness.put("lock", "theirs").await?;
    ensure_eq!(second.version, first.version, "the version of the recreated key");
    ensure!(
        second.revision > first.revision,
        "the new revision {} must be greater than {}",
        second.revision,
        first.revision
    );
    for item in [put("lock", "mine again"), delete("lock")] {
        let failed =
            failed_conditions(harness.write(vec![if_revision(first.revision, item)]).await?)?;
        ensure_eq!(
            failed,
            vec![FailedCondition { index: 0, current: Some(second) }],
            "a write conditional on the first revision"
        );
    }
    ensure_eq!(harness.value("lock").await?, Some(b"theirs".to_vec()), "the value");
    super::test_store::applied(
        harness.write(vec![if_revision(second.revision, delete("lock"))]).await?,
    )?;
    Ok(())
}

async fn key_lock_changes_no_outcome(harness: TestStore) -> Result<(), CaseError> {
    let old = harness.put("busy", "1").await?.revision;
    let keys = [key_of("busy")?, key_of("missing")?];
    let lock = harness.store.take_turn(BusyKeys { changed: &keys, of_write: &keys }).await;

    harness.put("busy", "2").await?;
    let outcome = harness.write(vec![if_revision(old, put("busy", "3"))]).await?;
    ensure_eq!(failed_conditions(outcome)?.len(), 1, "the failed conditions under a lock");
    ensure_eq!(harness.get("missing").await?, None, "a locked key that was missing");

    drop(lock);
    harness.put("busy", "4").await?;
    Ok(())
}

async fn missing_key_shows_whether_it_was_written(harness: TestStore) -> Result<(), CaseError> {
    let keys = [key_of("watched")?];
    let never_written = match harness.store.read_last_writes(&keys).await {
        // The clause allows this.
        Err(StoreError::NotSupported(_)) => return Ok(()),
        result => result?.revisions,
    };
    let check = if_absent(Item { mutation: Mutation::Check, ..delete("watched") });

    harness.apply(vec![check.clone(), put("other", "1")]).await?;
    let checked = harness.store.read_last_writes(&keys).await?.revisions;
    ensure_eq!(checked, never_written, "the last write after a check");

    harness.put("watched", "1").await?;
    harness.delete("watched").await?;
    let deleted = harness.store.read_last_writes(&keys).await?.revisions;
    ensure!(deleted != never_written, "a put and a delete have left no trace");

    harness.apply(vec![check, put("other", "2")]).await?;
    let checked = harness.store.read_last_writes(&keys).await?.revisions;
    ensure_eq!(checked, deleted, "the last write after a check of a deleted key");
    Ok(())
}
