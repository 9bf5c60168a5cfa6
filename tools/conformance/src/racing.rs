//! Cases for C10: conditions are evaluated at the point where writes are ordered, so a race has
//! exactly one winner.

use kvstore_types::{Kind, Outcome};

use super::{
    CaseError,
    assertions::{cases, ensure, ensure_eq},
    test_store::{TestStore, delete, failed_conditions, if_absent, if_present, if_revision, put},
};

cases! {
    concurrent_creates_have_one_winner: ["C10"],
    concurrent_updates_of_one_revision_have_one_winner: ["C10"],
    concurrent_deletes_have_one_winner: ["C10"],
    counting_by_revision_loses_no_update: ["C2", "C10"],
    transfers_preserve_the_total: ["C1", "C10"],
    conditions_prevent_write_skew: ["C2", "C10"],
    failed_batch_does_not_affect_concurrent_batches: ["C11"],
}

/// The number of writers in a race. It is large enough that several of them end up in the same
/// commit group.
const WRITERS: usize = 32;

async fn concurrent_creates_have_one_winner(harness: TestStore) -> Result<(), CaseError> {
    for round in 0..10 {
        let key = format!("key-{round}");
        let outcomes = harness
            .race(WRITERS, |harness, task| {
                let item = if_absent(put(&key, task.to_string()));
                async move { harness.write(vec![item]).await }
            })
            .await?;
        let winner = only_winner(&outcomes)?;
        ensure_eq!(
            harness.value(&key).await?,
            Some(winner.to_string().into_bytes()),
            "the value of the winner"
        );
        let header = harness.header(&key).await?;
        for outcome in
            outcomes.into_iter().filter(|outcome| matches!(outcome, Outcome::ConditionFailed(_)))
        {
            let failed = failed_conditions(outcome)?;
            ensure!(
                failed.len() == 1 && failed[0].current == header,
                "a loser must get the winner's header: {failed:?}"
            );
        }
    }
    Ok(())
}

async fn concurrent_updates_of_one_revision_have_one_winner(
    harness: TestStore,
) -> Result<(), CaseError> {
    let mut known = harness.put("key", "start").await?;
    for round in 0..10_u64 {
        let revision = known.revision;
        let outcomes = harness
            .race(WRITERS, |harness, task| async move {
                harness
                    .write(vec![if_revision(revision, put("key", format!("{round}-{task}")))])
                    .await
            })
            .await?;
        let winner = only_winner(&outcomes)?;
        let value = harness.value("key").await?;
        ensure_eq!(
            value,
            Some(format!("{round}-{winner}").into_bytes()),
            "the value of the winner"
        );
        let Some(header) = harness.header("key").await? else {
            return Err(CaseError::Failed("the key is missing".into()));
        };
        ensure_eq!(header.version, known.version + 1, "the version after round {round}");
        known = header;
    }
    Ok(())
}

/// Tests for write skew. Each batch writes one key with a condition on the key that the other batch
/// writes.
async fn conditions_prevent_write_skew(harness: TestStore) -> Result<(), CaseError> {
    for round in 0..50 {
        let keys = [format!("x{round}"), format!("y{round}")];
        let outcomes = harness
            .race(2, |harness, task| {
                // Deleting a missing key changes nothing, so this item only asserts that the key is
                // missing.
                let items = vec![if_absent(delete(&keys[task])), put(&keys[1 - task], "taken")];
                async move { harness.write(items).await }
            })
            .await?;
        only_winner(&outcomes)?;
    }
    Ok(())
}

async fn concurrent_deletes_have_one_winner(harness: TestStore) -> Result<(), CaseError> {
    for round in 0..10 {
        harness.put("key", round.to_string()).await?;
        let outcomes = harness
            .race(WRITERS, |harness, _| async move {
                harness.write(vec![if_present(delete("key"))]).await
            })
            .await?;
        only_winner(&outcomes)?;
        ensure_eq!(harness.get("key").await?, None, "the key after its deletion");
    }
    Ok(())
}

/// Checks that exactly one batch was applied, and returns its index.
fn only_winner(outcomes: &[Outcome]) -> Result<usize, CaseError> {
    let winners: Vec<_> = outcomes
        .iter()
        .enumerate()
        .filter(|(_, outcome)| matches!(outcome, Outcome::Applied(_)))
        .map(|(index, _)| index)
        .collect();
    ensure!(
        winners.len() == 1,
        "exactly one of {} concurrent writers must be applied, but the winners are {winners:?}",
        outcomes.len()
    );
    let losers =
        outcomes.iter().filter(|outcome| matches!(outcome, Outcome::ConditionFailed(_))).count();
    ensure_eq!(losers, outcomes.len() - 1, "the number of writers whose condition failed");
    Ok(winners[0])
}

async fn counting_by_revision_loses_no_update(harness: TestStore) -> Result<(), CaseError> {
    const INCREMENTS_PER_TASK: u64 = 20;
    harness.put("counter", "0").await?;
    harness
        .race(8, |harness, _| async move {
            for _ in 0..INCREMENTS_PER_TASK {
                add_one(&harness).await?;
            }
            Ok(())
        })
        .await?;
    ensure_eq!(
        harness.value("counter").await?,
        Some((8 * INCREMENTS_PER_TASK).to_string().into_bytes()),
        "the counter"
    );
    ensure_eq!(
        harness.header("counter").await?.map(|header| header.version),
        Some(8 * INCREMENTS_PER_TASK + 1),
        "the counter's version"
    );
    Ok(())
}

async fn add_one(harness: &TestStore) -> Result<(), CaseError> {
    loop {
        let Some(entry) = harness.get("counter").await? else {
            return Err(CaseError::Failed("the counter is missing".into()));
        };
        let count: u64 = String::from_utf8_lossy(&entry.value.unwrap_or_default()).parse()?;
        if let Outcome::Applied(_) = harness
            .write(vec![if_revision(
                entry.header.revision,
                put("counter", (count + 1).to_string()),
            )])
            .await?
        {
            return Ok(());
        }
    }
}

async fn transfers_preserve_the_total(harness: TestStore) -> Result<(), CaseError> {
    const ACCOUNTS: [&str; 4] = ["a", "b", "c", "d"];
    harness.apply(ACCOUNTS.iter().map(|key| put(key, "100")).collect()).await?;
    let transfers = tokio::spawn({
        let harness = harness.clone();
        async move {
            harness.race(6, |harness, task| async move { transfer(&harness, task).await }).await
        }
    });
    let mut reads = 0;
    while !transfers.is_finished() || reads == 0 {
        let read = harness.get_many(&ACCOUNTS).await?;
        let mut sum = 0_i64;
        for entry in read.into_iter().flatten() {
            sum += String::from_utf8_lossy(&entry.value.unwrap_or_default()).parse::<i64>()?;
        }
        ensure!(
            sum == 400 || !harness.has_common_snapshot(),
            "the sum of all accounts in one snapshot is {sum}"
        );
        reads += 1;
    }
    let moved: usize = super::test_store::joined(transfers).await?.into_iter().sum();
    ensure!(moved > 0, "at least one transfer must be applied");
    let mut sum = 0_i64;
    for key in ACCOUNTS {
        sum += String::from_utf8_lossy(&harness.value(key).await?.unwrap_or_default())
            .parse::<i64>()?;
    }
    ensure_eq!(sum, 400, "the final sum of all accounts");
    harness.snapshot_verdict()
}

/// Attempts 25 transfers of one unit to the next account, each conditional on both revisions.
/// Returns the number that succeeded.
async fn transfer(harness: &TestStore, task: usize) -> Result<usize, CaseError> {
    let names = ["a", "b", "c", "d"];
    let (from, to) = (names[task % 4], names[(task + 1) % 4]);
    let mut moved = 0;
    for _ in 0..25 {
        let read: Vec<_> = harness.get_many(&[from, to]).await?.into_iter().flatten().collect();
        ensure_eq!(read.len(), 2, "the number of accounts found");
        let mut items = Vec::new();
        for (entry, (key, delta)) in read.iter().zip([(from, -1), (to, 1)]) {
            let amount: i64 =
                String::from_utf8_lossy(entry.value.as_deref().unwrap_or_default()).parse()?;
            items.push(if_revision(entry.header.revision, put(key, (amount + delta).to_string())));
        }
        moved += usize::from(matches!(harness.write(items).await?, Outcome::Applied(_)));
    }
    Ok(moved)
}

async fn failed_batch_does_not_affect_concurrent_batches(
    harness: TestStore,
) -> Result<(), CaseError> {
    harness.put("taken", "x").await?;
    let outcomes = harness
        .race(64, |harness, task| async move {
            let own = put(&format!("own-{task}"), task.to_string());
            let items =
                if task % 3 == 0 { vec![own, if_absent(put("taken", "y"))] } else { vec![own] };
            harness.write(items).await
        })
        .await?;
    for (task, outcome) in outcomes.into_iter().enumerate() {
        let value = harness.value(&format!("own-{task}")).await?;
        if task % 3 == 0 {
            let failed = failed_conditions(outcome)?;
            ensure!(
                failed.len() == 1 && failed[0].index == 1,
                "the outcome of task {task} must identify the failed item: {failed:?}"
            );
            ensure_eq!(value, None, "the key of the failed batch {task}");
        } else {
            let done = super::test_store::applied(outcome)?;
            ensure_eq!(
                done.items.first().map(|item| item.kind),
                Some(Kind::Created),
                "the outcome kind of the first item in batch {task}"
            );
            ensure_eq!(value, Some(task.to_string().into_bytes()), "the key of batch {task}");
        }
    }
    Ok(())
}
