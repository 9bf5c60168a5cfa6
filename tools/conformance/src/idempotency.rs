//! Cases for C19 to C21: retries with an idempotency key.

use kvstore_types::{Kind, Outcome, limits::IDEMPOTENCY_KEPT_SECONDS};

use super::{
    CaseError,
    assertions::{cases, ensure, ensure_eq},
    test_store::{
        TestStore, applied, delete, failed_conditions, if_absent, if_present, put, put_ttl,
    },
};

cases! {
    retry_gets_the_original_outcome: ["C19"],
    retry_does_not_reevaluate_conditions: ["C19"],
    retry_after_key_expiry_gets_the_original_outcome: ["C19", "C17"],
    different_request_with_the_same_idempotency_key_is_a_mismatch: ["C20"],
    failures_are_not_remembered: ["C20"],
    noop_batch_is_remembered: ["C15", "C20"],
    concurrent_retries_are_applied_once: ["C19", "C21"],
    only_one_of_two_mismatching_concurrent_requests_is_applied: ["C20", "C21"],
    idempotency_records_survive_reopening: ["C21", "C22"],
    idempotency_records_expire_after_a_day: ["C21"],
    replay_does_not_extend_the_idempotency_record: ["C21"],
}

/// Returns the expected outcome of a retry, which is the original outcome marked as replayed.
fn replay_of(first: &Outcome) -> Result<Outcome, CaseError> {
    let mut done = applied(first.clone())?;
    ensure!(!done.replayed, "the original outcome must not be marked as replayed");
    done.replayed = true;
    Ok(Outcome::Applied(done))
}

async fn retry_gets_the_original_outcome(harness: TestStore) -> Result<(), CaseError> {
    harness.put("b", "0").await?;
    harness.put("c", "0").await?;
    let requests = [
        ("put", vec![put("a", "1")]),
        ("update", vec![put("a", "2")]),
        ("ttl", vec![put_ttl("t", "1", 60)]),
        (
            "batch",
            vec![
                put("n", "1"),
                put("b", "1"),
                delete("c"),
                delete("none"),
                put("large", vec![7; 10_000]),
            ],
        ),
        ("delete", vec![delete("a")]),
    ];
    let mut originals = Vec::new();
    for (key, items) in &requests {
        originals.push(harness.write_with_idempotency_key(items.clone(), key).await?);
    }
    harness.put("n", "later").await?;
    harness.put("a", "later").await?;
    let before = harness.contents().await?;
    for round in 0..2 {
        for ((key, items), first) in requests.iter().zip(&originals) {
            ensure_eq!(
                harness.write_with_idempotency_key(items.clone(), key).await?,
                replay_of(first)?,
                "retry {round} of {key}"
            );
        }
        ensure_eq!(
            harness.contents().await?,
            before,
            "the contents after round {round} of retries"
        );
        harness.advance(5);
    }
    Ok(())
}

async fn retry_does_not_reevaluate_conditions(harness: TestStore) -> Result<(), CaseError> {
    let create = vec![if_absent(put("a", "1"))];
    let first = harness.write_with_idempotency_key(create.clone(), "create").await?;
    ensure_eq!(
        harness.write_with_idempotency_key(create.clone(), "create").await?,
        replay_of(&first)?,
        "a retry whose condition is no longer true"
    );
    let remove = vec![if_present(delete("a"))];
    let removed = harness.write_with_idempotency_key(remove.clone(), "remove").await?;
    ensure_eq!(
        harness.write_with_idempotency_key(remove, "remove").await?,
        replay_of(&removed)?,
        "a retry of a conditional delete"
    );
    ensure_eq!(
        harness.write_with_idempotency_key(create, "create").await?,
        replay_of(&first)?,
        "a retry whose condition is true again"
    );
    ensure_eq!(harness.get("a").await?, None, "the key stays deleted");
    Ok(())
}

async fn retry_after_key_expiry_gets_the_original_outcome(
    harness: TestStore,
) -> Result<(), CaseError> {
    let items = vec![put_ttl("key", "1", 10)];
    let first = harness.write_with_idempotency_key(items.clone(), "once").await?;
    harness.advance(20);
    for round in 0..50 {
        harness.advance(1);
        ensure_eq!(
            harness.write_with_idempotency_key(items.clone(), "once").await?,
            replay_of(&first)?,
            "retry {round}, long after the key expired"
        );
        ensure_eq!(harness.get("key").await?, None, "the key stays expired");
    }
    Ok(())
}

async fn different_request_with_the_same_idempotency_key_is_a_mismatch(
    harness: TestStore,
) -> Result<(), CaseError> {
    let first = harness.write_with_idempotency_key(vec![put_ttl("key", "1", 60)], "once").await?;
    let before = harness.contents().await?;
    let others = [
        ("value", vec![put_ttl("key", "2", 60)]),
        ("key", vec![put_ttl("kez", "1", 60)]),
        ("TTL", vec![put_ttl("key", "1", 61)]),
        ("lack of a TTL", vec![put("key", "1")]),
        ("condition", vec![if_present(put_ttl("key", "1", 60))]),
        ("kind", vec![delete("key")]),
        ("number of items", vec![put_ttl("key", "1", 60), put("more", "1")]),
        ("empty value", vec![put_ttl("key", "", 60)]),
        ("boundary between key and value", vec![put_ttl("ke", "y1", 60)]),
    ];
    let has_shards = harness.store.shards().is_some();
    for (difference, items) in others {
        if has_shards && items.iter().map(|item| item.key.as_str()).min() != Some("key") {
            continue;
        }
        ensure_eq!(
            harness.write_with_idempotency_key(items, "once").await?,
            Outcome::IdempotencyMismatch,
            "a request that differs in its {difference}"
        );
        ensure_eq!(
            harness.contents().await?,
            before,
            "the contents after a request that differs in its {difference}"
        );
    }
    ensure_eq!(
        harness.write_with_idempotency_key(vec![put_ttl("key", "1", 60)], "once").await?,
        replay_of(&first)?,
        "a retry of the original request"
    );
    let done =
        applied(harness.write_with_idempotency_key(vec![put_ttl("key", "1", 60)], "twice").await?)?;
    ensure!(
        !done.replayed && done.items[0].kind == Kind::Updated,
        "the same request with a different idempotency key must be applied again: {done:?}"
    );
    if has_shards {
        return Err(CaseError::WeakerGuarantee("a batch with another smallest key is applied"));
    }
    Ok(())
}

async fn failures_are_not_remembered(harness: TestStore) -> Result<(), CaseError> {
    let update = vec![if_present(put("key", "1"))];
    failed_conditions(harness.write_with_idempotency_key(update.clone(), "update").await?)?;
    harness.put("key", "0").await?;
    let done = applied(harness.write_with_idempotency_key(update, "update").await?)?;
    ensure!(!done.replayed, "a request that failed earlier must be evaluated again");
    Ok(())
}

/// If a batch that changed nothing were not remembered, the retry of a delete that found nothing
/// would delete a value that another client has stored since.
async fn noop_batch_is_remembered(harness: TestStore) -> Result<(), CaseError> {
    let items = vec![delete("key"), delete("none")];
    let first = harness.write_with_idempotency_key(items.clone(), "delete").await?;
    ensure!(
        applied(first.clone())?.items.iter().all(|item| item.kind == Kind::Missing),
        "the deletes must report missing keys: {first:?}"
    );
    let stored = harness.put("key", "1").await?;
    ensure_eq!(
        harness.write_with_idempotency_key(items, "delete").await?,
        replay_of(&first)?,
        "a retry after another client stored the key"
    );
    ensure_eq!(harness.header("key").await?, Some(stored), "the key is not deleted");
    ensure_eq!(
        harness.write_with_idempotency_key(vec![put("key", "x")], "delete").await?,
        Outcome::IdempotencyMismatch,
        "a different request with the same idempotency key"
    );
    Ok(())
}

async fn concurrent_retries_are_applied_once(harness: TestStore) -> Result<(), CaseError> {
    for round in 0..20 {
        let idempotency = format!("once-{round}");
        let outcomes = harness
            .race(16, |harness, _| {
                let idempotency = idempotency.clone();
                async move {
                    harness
                        .write_with_idempotency_key(
                            vec![put("key", "x"), put("other", "y")],
                            &idempotency,
                        )
                        .await
                }
            })
            .await?;
        let results = outcomes.into_iter().map(applied).collect::<Result<Vec<_>, _>>()?;
        let originals: Vec<_> = results.iter().filter(|done| !done.replayed).collect();
        ensure_eq!(originals.len(), 1, "the number of concurrent retries that were not replayed");
        for done in &results {
            ensure_eq!(
                (&done.items, done.revision, done.stamp),
                (&originals[0].items, originals[0].revision, originals[0].stamp),
                "the outcome of a retry"
            );
        }
        ensure_eq!(
            harness.header("key").await?.map(|header| header.version),
            Some(round + 1),
            "the version after round {round}"
        );
    }
    Ok(())
}

async fn only_one_of_two_mismatching_concurrent_requests_is_applied(
    harness: TestStore,
) -> Result<(), CaseError> {
    for round in 0..20 {
        let idempotency = format!("once-{round}");
        let outcomes = harness
            .race(16, |harness, task| {
                let idempotency = idempotency.clone();
                async move {
                    harness
                        .write_with_idempotency_key(
                            vec![put("key", format!("request {}", task % 2))],
                            &idempotency,
                        )
                        .await
                }
            })
            .await?;
        let Some(value) = harness.value("key").await? else {
            return Err(CaseError::Failed("neither request was applied".into()));
        };
        let winner = usize::from(value == b"request 1");
        for (task, outcome) in outcomes.iter().enumerate() {
            let agrees = match outcome {
                Outcome::Applied(_) => task % 2 == winner,
                Outcome::IdempotencyMismatch => task % 2 != winner,
                _ => false,
            };
            ensure!(agrees, "task {task} got {outcome:?}, but request {winner} was applied");
        }
        ensure_eq!(
            harness.header("key").await?.map(|header| header.version),
            Some(round + 1),
            "the version after round {round}"
        );
    }
    Ok(())
}

async fn idempotency_records_survive_reopening(harness: TestStore) -> Result<(), CaseError> {
    let items = vec![put("key", "1"), put_ttl("large", vec![1; 5000], 60), delete("none")];
    let first = harness.write_with_idempotency_key(items.clone(), "once").await?;
    let before = harness.contents().await?;
    let mut harness = harness;
    for round in 0..2 {
        harness = harness.reopen().await?;
        ensure_eq!(
            harness.write_with_idempotency_key(items.clone(), "once").await?,
            replay_of(&first)?,
            "a retry after reopening in round {round}"
        );
        ensure_eq!(
            harness.write_with_idempotency_key(vec![delete("key")], "once").await?,
            Outcome::IdempotencyMismatch,
            "a different request with the same idempotency key"
        );
        ensure_eq!(
            harness.contents().await?,
            before,
            "the contents after reopening in round {round}"
        );
    }
    Ok(())
}

/// Sets the clock to `micros` microseconds before the idempotency record of `first` expires.
fn set_clock_before_record_expiry(
    harness: &TestStore,
    first: &Outcome,
    micros: i64,
) -> Result<(), CaseError> {
    let end = applied(first.clone())?.stamp.plus_seconds(IDEMPOTENCY_KEPT_SECONDS);
    harness.set_clock(kvstore_types::Timestamp::from_micros(end.as_micros() - micros));
    Ok(())
}

async fn idempotency_records_expire_after_a_day(harness: TestStore) -> Result<(), CaseError> {
    let first = harness.write_with_idempotency_key(vec![put("key", "1")], "once").await?;
    set_clock_before_record_expiry(&harness, &first, 1)?;
    ensure_eq!(
        harness.write_with_idempotency_key(vec![put("key", "1")], "once").await?,
        replay_of(&first)?,
        "a retry just before the record expires"
    );
    set_clock_before_record_expiry(&harness, &first, 0)?;
    let second = harness.write_with_idempotency_key(vec![put("key", "1")], "once").await?;
    let done = applied(second.clone())?;
    ensure!(
        !done.replayed && done.items[0].kind == Kind::Updated,
        "a retry a day later must be a new request: {done:?}"
    );
    // The new record's lifetime starts at its own timestamp, regardless of when the old record is
    // reclaimed.
    harness.advance(IDEMPOTENCY_KEPT_SECONDS / 2);
    ensure_eq!(
        harness.write_with_idempotency_key(vec![put("key", "1")], "once").await?,
        replay_of(&second)?,
        "a retry of the new request"
    );
    set_clock_before_record_expiry(&harness, &second, 0)?;
    let done =
        applied(harness.write_with_idempotency_key(vec![put("key", "other")], "once").await?)?;
    ensure!(!done.replayed, "the idempotency key must be free for a different request");
    Ok(())
}

async fn replay_does_not_extend_the_idempotency_record(
    harness: TestStore,
) -> Result<(), CaseError> {
    let first = harness.write_with_idempotency_key(vec![put("key", "1")], "once").await?;
    for hour in 1..24 {
        harness.advance(3600);
        harness.put("other", format!("{hour}")).await?;
        ensure_eq!(
            harness.write_with_idempotency_key(vec![put("key", "1")], "once").await?,
            replay_of(&first)?,
            "a retry after {hour} hours"
        );
    }
    set_clock_before_record_expiry(&harness, &first, 0)?;
    ensure!(
        !applied(harness.write_with_idempotency_key(vec![put("key", "1")], "once").await?)?
            .replayed,
        "the record must expire a day after the original request"
    );
    Ok(())
}
