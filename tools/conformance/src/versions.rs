//! Cases for clauses C12 to C16: versions, revisions and timestamps.

use std::{collections::BTreeSet, time::Duration};

use kvstore_types::{Kind, Outcome, Timestamp};

use super::{
    CaseError,
    assertions::{cases, ensure, ensure_eq},
    test_store::{TestStore, delete, put, put_ttl},
};

cases! {
    version_counts_updates_since_the_key_was_created: ["C12", "C13"],
    expired_key_is_recreated_with_version_1: ["C12", "C13", "C17"],
    revisions_are_never_shared_by_batches: ["C13"],
    revisions_and_timestamps_increase_after_reopening: ["C14"],
    deleting_missing_keys_changes_nothing: ["C15"],
    updated_at_increases_while_the_clock_is_stopped: ["C16"],
    updated_at_increases_while_the_clock_moves_back: ["C16"],
    timestamps_follow_the_clock_forward: ["C16"],
}

async fn version_counts_updates_since_the_key_was_created(
    harness: TestStore,
) -> Result<(), CaseError> {
    let mut last = harness.put("other", "x").await?;
    for incarnation in 0..3 {
        for version in 1..=5_u64 {
            let header = harness.put("key", format!("{incarnation}-{version}")).await?;
            ensure_eq!(header.version, version, "the version in incarnation {incarnation}");
            ensure!(
                header.revision > last.revision,
                "revision {} in incarnation {incarnation} should be after {}",
                header.revision,
                last.revision
            );
            ensure_eq!(
                harness.header("key").await?,
                Some(header),
                "the header read in incarnation {incarnation}"
            );
            last = header;
        }
        let applied = super::test_store::applied(harness.delete("key").await?)?;
        ensure!(applied.revision > last.revision, "a delete should get a new revision");
        last.revision = applied.revision;
    }
    Ok(())
}

async fn expired_key_is_recreated_with_version_1(harness: TestStore) -> Result<(), CaseError> {
    let mut last = harness.apply(vec![put_ttl("key", "0", 5)]).await?;
    for incarnation in 1..5 {
        // Advance one second past the TTL, because timestamps may run ahead of the clock.
        harness.advance(6);
        let applied = harness.apply(vec![put_ttl("key", incarnation.to_string(), 5)]).await?;
        let item = applied.items[0];
        ensure_eq!(item.kind, Kind::Created, "the kind of the write in incarnation {incarnation}");
        let header = item.header.map(|header| (header.version, header.created_at));
        ensure_eq!(
            header,
            Some((1, applied.stamp)),
            "version and created_at in incarnation {incarnation}"
        );
        ensure!(
            applied.revision > last.revision,
            "revision {} in incarnation {incarnation} should be after {}",
            applied.revision,
            last.revision
        );
        last = applied;
    }
    Ok(())
}

async fn revisions_are_never_shared_by_batches(harness: TestStore) -> Result<(), CaseError> {
    let revisions = harness
        .race(16, |harness, task| async move {
            let mut task_revisions = Vec::new();
            for round in 0..20 {
                let applied = harness
                    .apply(vec![
                        put(&format!("{task}"), round.to_string()),
                        put("shared", round.to_string()),
                    ])
                    .await?;
                task_revisions.push(applied.revision);
            }
            Ok(task_revisions)
        })
        .await?;
    for (task, task_revisions) in revisions.iter().enumerate() {
        ensure!(
            task_revisions.windows(2).all(|pair| pair[0] < pair[1]),
            "the revisions of task {task} should increase: {task_revisions:?}"
        );
    }
    let all: BTreeSet<_> = revisions.into_iter().flatten().collect();
    ensure_eq!(all.len(), 16 * 20, "distinct revisions");
    ensure_eq!(
        harness.header("shared").await?.map(|header| header.version),
        Some(16 * 20),
        "updates of the shared key"
    );
    Ok(())
}

async fn revisions_and_timestamps_increase_after_reopening(
    harness: TestStore,
) -> Result<(), CaseError> {
    let mut harness = harness;
    let mut last = harness.apply(vec![put("key", "0")]).await?;
    for round in 0..3 {
        // After this delete, no entry carries the last revision, so the store must have persisted
        // that revision separately.
        let deleted = super::test_store::applied(harness.delete("key").await?)?;
        ensure!(deleted.revision > last.revision, "the delete should be ordered after the put");
        last = deleted;
        harness.rewind_clock(3600);
        harness = harness.reopen().await?;
        let applied = harness.apply(vec![put("key", round.to_string())]).await?;
        ensure!(
            applied.revision > last.revision,
            "revision {} after reopening, {} before",
            applied.revision,
            last.revision
        );
        ensure!(
            applied.stamp > last.stamp,
            "timestamp {:?} after reopening, {:?} before",
            applied.stamp,
            last.stamp
        );
        // If another node is the leader, this node may apply the write slightly later.
        let is_applied = async {
            while harness.store.applied_revision() < applied.revision {
                kvstore_testkit::pause().await;
            }
        };
        ensure!(
            tokio::time::timeout(Duration::from_secs(30), is_applied).await.is_ok(),
            "the applied revision should catch up"
        );
        last = applied;
    }
    Ok(())
}

async fn deleting_missing_keys_changes_nothing(harness: TestStore) -> Result<(), CaseError> {
    harness.put("there", "1").await?;
    harness.put("gone", "1").await?;
    harness.delete("gone").await?;
    let (before, revision) = (harness.contents().await?, harness.store.applied_revision());
    for items in
        [vec![delete("never")], vec![delete("gone")], vec![delete("never"), delete("gone")]]
    {
        ensure_eq!(
            harness.write(items).await?,
            Outcome::Unchanged,
            "a batch that deletes only missing keys"
        );
    }
    ensure_eq!(harness.contents().await?, before, "the contents");
    ensure_eq!(harness.store.applied_revision(), revision, "the applied revision");
    let applied = harness.apply(vec![delete("never"), delete("there")]).await?;
    let kinds: Vec<_> = applied.items.iter().map(|item| (item.kind, item.header)).collect();
    ensure_eq!(
        kinds,
        vec![(Kind::Missing, None), (Kind::Deleted, None)],
        "a batch that deletes a missing key and an existing key"
    );
    Ok(())
}

async fn updated_at_increases_while_the_clock_is_stopped(
    harness: TestStore,
) -> Result<(), CaseError> {
    let first = harness.put("key", "0").await?;
    ensure_eq!(first.created_at, first.updated_at, "the times of a new key");
    let mut last = first;
    for round in 1..100_u64 {
        let header = harness.put("key", round.to_string()).await?;
        ensure!(
            header.updated_at > last.updated_at,
            "updated_at {:?} should be later than {:?} in round {round}",
            header.updated_at,
            last.updated_at
        );
        ensure_eq!(header.created_at, first.created_at, "created_at in round {round}");
        last = header;
    }
    Ok(())
}

async fn updated_at_increases_while_the_clock_moves_back(
    harness: TestStore,
) -> Result<(), CaseError> {
    let first = harness.put("key", "0").await?;
    let mut last = first;
    for round in 1..20 {
        harness.rewind_clock(round * 600);
        let header = harness.put("key", round.to_string()).await?;
        ensure!(
            header.updated_at > last.updated_at,
            "updated_at {:?} should be later than {:?} in round {round}",
            header.updated_at,
            last.updated_at
        );
        ensure_eq!(header.created_at, first.created_at, "created_at in round {round}");
        last = header;
    }
    harness.set_clock(Timestamp::ZERO);
    let header = harness.put("key", "at the epoch").await?;
    ensure!(
        header.updated_at > last.updated_at,
        "updated_at should increase even with the clock at the epoch"
    );
    harness.delete("key").await?;
    let recreated = harness.put("key", "anew").await?;
    ensure!(
        recreated.created_at > header.updated_at,
        "a recreated key should be newer than the deleted entry"
    );
    Ok(())
}

async fn timestamps_follow_the_clock_forward(harness: TestStore) -> Result<(), CaseError> {
    for round in 0..20 {
        harness.advance(60);
        let header = harness.put("key", round.to_string()).await?;
        ensure!(
            header.updated_at >= harness.now(),
            "the timestamp {:?} should not be before the clock {:?}",
            header.updated_at,
            harness.now()
        );
        let lead_micros = header.updated_at.as_micros() - harness.now().as_micros();
        ensure!(lead_micros < 1_000_000, "the timestamp is {lead_micros} us ahead of the clock");
    }
    Ok(())
}
