//! Cases for C22 to C25: acknowledged writes are durable, values round-trip, and errors report
//! whether a write may have been applied.

use std::{collections::BTreeMap, sync::Arc};

use kvstore_types::{Entry, Outcome, limits::KEY_CHARS_MAX};

use super::{
    CaseError,
    assertions::{cases, ensure, ensure_eq},
    test_store::{TestStore, applied, batch, delete, pattern, put, put_ttl},
};
use kvstore_storage::{StoreError, StoreState};

cases! {
    acknowledged_writes_survive_reopening: ["C22", "C14"],
    acknowledged_writes_survive_a_crash: ["C22", "C1"],
    values_round_trip_byte_for_byte: ["C24"],
    large_and_small_values_replace_each_other: ["C24"],
    keys_of_maximum_length_round_trip: ["C24", "C3"],
    canceled_write_is_atomic: ["C1", "C23"],
    shutdown_rejects_writes_as_not_applied: ["C23", "C25"],
    shutdown_under_load_loses_nothing: ["C22", "C23", "C25"],
    store_is_ready_and_complete_after_shutdown_and_reopen: ["C25"],
}

/// Creates, overwrites, deletes and recreates values of various sizes, and returns the resulting
/// contents.
async fn write_mixed_workload(harness: &TestStore) -> Result<Vec<Entry>, CaseError> {
    for round in 0..60_usize {
        let size = [0, 20, 4096, 4097, 50_000][round % 5];
        let name = format!("key-{:02}", round % 17);
        let items = match round % 7 {
            3 => vec![delete(&name)],
            5 => vec![
                put(&name, pattern(size)),
                put_ttl("with-ttl", pattern(round), 1_000),
                delete("other"),
            ],
            _ => vec![put(&name, pattern(size))],
        };
        harness.write(items).await?;
    }
    harness.contents().await
}

async fn acknowledged_writes_survive_reopening(harness: TestStore) -> Result<(), CaseError> {
    let mut harness = harness;
    for round in 0..3 {
        let before = write_mixed_workload(&harness).await?;
        ensure!(before.len() > 10, "the writes must leave enough entries");
        harness = harness.reopen().await?;
        ensure_eq!(
            harness.contents().await?,
            before,
            "the contents after reopening in round {round}"
        );
        for entry in before {
            ensure_eq!(
                harness.get(entry.key.as_str()).await?,
                Some(entry),
                "an entry after reopening in round {round}"
            );
        }
    }
    Ok(())
}

async fn acknowledged_writes_survive_a_crash(harness: TestStore) -> Result<(), CaseError> {
    write_mixed_workload(&harness).await?;
    let idempotent_items = vec![put("last", pattern(5000)), put("last-too", "1")];
    let first = harness.write_with_idempotency_key(idempotent_items.clone(), "once").await?;
    let (before, revision) = (harness.contents().await?, applied(first.clone())?.revision);
    let after = harness.crash().await?;
    ensure_eq!(
        after.contents().await?,
        before,
        "the contents after a crash right after the acknowledgment"
    );
    ensure!(
        applied(after.write_with_idempotency_key(idempotent_items, "once").await?)?.replayed,
        "the idempotency record must survive a crash"
    );
    ensure!(
        after.put("next", "1").await?.revision > revision,
        "revisions must keep increasing after a crash"
    );
    Ok(())
}

async fn values_round_trip_byte_for_byte(harness: TestStore) -> Result<(), CaseError> {
    let mut values: BTreeMap<String, Vec<u8>> = [0, 1, 127, 128, 4095, 4096, 4097, 65_536, 1 << 20]
        .into_iter()
        .map(|size| (format!("size-{size}"), pattern(size)))
        .collect();
    values.insert("all bytes".into(), (0..=255).collect());
    values.insert("zeros".into(), vec![0; 5000]);
    values.insert("ones".into(), vec![0xff; 5000]);
    values.insert("not utf-8".into(), vec![0xc3, 0x28, 0xed, 0xa0, 0x80, 0xf5]);
    values.insert("text".into(), "é\u{10ffff}\r\n\t\"".as_bytes().to_vec());
    for (key, value) in &values {
        let header = harness.put(key, value.clone()).await?;
        ensure_eq!(header.value_len, value.len() as u64, "the length reported for {key}");
    }
    check_values(&harness, &values).await?;
    match harness.reopen_if_persistent().await? {
        Some(harness) => check_values(&harness, &values).await,
        None => Ok(()),
    }
}

async fn check_values(
    harness: &TestStore,
    values: &BTreeMap<String, Vec<u8>>,
) -> Result<(), CaseError> {
    let names: Vec<_> = values.keys().map(String::as_str).collect();
    let many = harness.get_many(&names).await?;
    let page = harness.contents().await?;
    ensure_eq!(page.len(), values.len(), "the number of entries in all pages");
    for (((key, value), found), listed) in values.iter().zip(many).zip(page) {
        ensure!(
            harness.value(key).await?.as_ref() == Some(value),
            "the value of {key} from a single read"
        );
        ensure!(
            found.and_then(|entry| entry.value).as_deref() == Some(&value[..]),
            "the value of {key} from a multi-key read"
        );
        ensure!(
            listed.key.as_str() == key && listed.value.as_deref() == Some(&value[..]),
            "the value of {key} in a page"
        );
    }
    Ok(())
}

async fn large_and_small_values_replace_each_other(harness: TestStore) -> Result<(), CaseError> {
    for (round, size) in
        [0, 1 << 20, 5, 4097, 4096, 4097, 100_000, 0, 4096, 70_000].into_iter().enumerate()
    {
        let header = harness.put("key", pattern(size)).await?;
        ensure_eq!(
            (header.version, header.value_len),
            (round as u64 + 1, size as u64),
            "the header of the {size}-byte value"
        );
        ensure!(
            harness.value("key").await? == Some(pattern(size)),
            "the {size}-byte value in round {round}"
        );
        let page = harness.contents().await?;
        ensure!(
            page.len() == 1 && page[0].value.as_deref() == Some(&pattern(size)[..]),
            "the {size}-byte value in a page in round {round}"
        );
    }
    harness.delete("key").await?;
    ensure_eq!(harness.get("key").await?, None, "a large value after its deletion");
    harness.put("key", "small").await?;
    ensure_eq!(
        harness.value("key").await?,
        Some(b"small".to_vec()),
        "a small value written after the deletion"
    );
    Ok(())
}

async fn keys_of_maximum_length_round_trip(harness: TestStore) -> Result<(), CaseError> {
    let long: Vec<_> = ["a", "\u{1}", "é", "\u{800}", "\u{10ffff}", "/", " ", "%"]
        .iter()
        .map(|text| text.repeat(KEY_CHARS_MAX))
        .collect();
    let short = [
        "\u{1}", "/", "//", ".", "..", "a//b", "batch", "\u{feff}", "\r\n", "\"", "\\", "%2F", "?",
        "#",
    ]
    .map(str::to_owned);
    let names: Vec<_> = long.into_iter().chain(short).collect();
    for key in &names {
        harness.put(key, key.as_bytes()).await?;
    }
    ensure_eq!(harness.contents().await?.len(), names.len(), "entries");
    for key in &names {
        ensure_eq!(
            harness.value(key).await?,
            Some(key.as_bytes().to_vec()),
            "the value of {key:?}"
        );
    }
    for key in &names {
        applied(harness.delete(key).await?)?;
        ensure_eq!(harness.get(key).await?, None, "the deleted key {key:?}");
    }
    ensure_eq!(harness.contents().await?, vec![], "the final contents");
    Ok(())
}

async fn canceled_write_is_atomic(harness: TestStore) -> Result<(), CaseError> {
    const WRITES: usize = 200;
    let mut running = Vec::new();
    for number in 0..WRITES {
        let items =
            ["a", "b", "c"].map(|part| put(&format!("{number:03}-{part}"), pattern(100))).to_vec();
        let (store, batch) = (Arc::clone(&harness.store), batch(items, None)?);
        let task = tokio::spawn(async move { store.write(batch).await });
        if number % 3 == 0 {
            tokio::task::yield_now().await;
        }
        if number % 2 == 0 {
            task.abort();
        }
        running.push(task);
    }
    let mut results = Vec::new();
    for task in running {
        results.push(task.await.ok());
    }
    // An accepted write continues even if its caller is canceled. Wait for all such writes by
    // making one more write, which is ordered after them.
    harness.put("end", "x").await?;
    for (number, result) in results.into_iter().enumerate() {
        let names = ["a", "b", "c"].map(|part| format!("{number:03}-{part}"));
        let found: Vec<_> = harness
            .get_many(&names.each_ref().map(String::as_str))
            .await?
            .into_iter()
            .flatten()
            .collect();
        let revisions: Vec<_> = found.iter().map(|entry| entry.header.revision).collect();
        ensure!(
            revisions.is_empty() || revisions.len() == 3,
            "batch {number} must be applied completely or not at all: {revisions:?}"
        );
        ensure!(
            revisions.windows(2).all(|pair| pair[0] == pair[1]),
            "batch {number} must have a single revision: {revisions:?}"
        );
        match result {
            Some(Ok(outcome)) => ensure_eq!(
                revisions,
                vec![applied(outcome)?.revision; 3],
                "the revisions of the acknowledged batch {number}"
            ),
            Some(Err(error)) => ensure!(
                revisions.is_empty() || !error.is_not_applied(),
                "batch {number} was applied, but failed with: {error}"
            ),
            None => {}
        }
    }
    Ok(())
}

async fn shutdown_rejects_writes_as_not_applied(harness: TestStore) -> Result<(), CaseError> {
    harness.put("before", "1").await?;
    harness.store.shutdown().await?;
    for items in [vec![put("after", "1")], vec![delete("before")], vec![put("before", "2")]] {
        match harness.store.write(batch(items, None)?).await {
            Ok(outcome) => {
                return Err(CaseError::Failed(format!(
                    "a write after shutdown returned {outcome:?}"
                )));
            }
            Err(error) => ensure!(
                error.is_not_applied(),
                "a write after shutdown failed with an unknown outcome: {error}"
            ),
        }
    }
    ensure_eq!(harness.store.status().state, StoreState::Stopping, "the state after the shutdown");
    harness.store.shutdown().await?;
    let Some(harness) = harness.reopen_if_persistent().await? else { return Ok(()) };
    let found: Vec<_> = harness
        .contents()
        .await?
        .into_iter()
        .map(|entry| (entry.key.as_str().to_owned(), entry.value))
        .collect();
    ensure_eq!(
        found,
        vec![("before".to_owned(), Some("1".into()))],
        "the contents after reopening"
    );
    harness.put("after", "1").await?;
    Ok(())
}

async fn shutdown_under_load_loses_nothing(harness: TestStore) -> Result<(), CaseError> {
    let first = harness.put("first", "v").await?.revision;
    let writers = tokio::spawn({
        let harness = harness.clone();
        async move {
            harness
                .race(8, |harness, task| async move { write_until_rejected(&harness, task).await })
                .await
        }
    });
    while harness.store.applied_revision().0 < first.0 + 50 {
        kvstore_testkit::pause().await;
    }
    harness.store.shutdown().await?;
    let results: Vec<_> = super::test_store::joined(writers).await?.into_iter().flatten().collect();
    let rejected = results
        .iter()
        .filter(|(_, result)| matches!(result, Err(error) if error.is_not_applied()))
        .count();
    ensure_eq!(rejected, 8, "the number of writers whose last write was rejected as not applied");
    let harness = harness.reopen().await?;
    let found: BTreeMap<_, _> = harness
        .contents()
        .await?
        .into_iter()
        .map(|entry| (entry.key.as_str().to_owned(), entry.header))
        .collect();
    for (key, result) in results {
        match result {
            Ok(outcome) => {
                let acknowledged = applied(outcome)?.items[0].header;
                ensure_eq!(
                    found.get(&key).copied(),
                    acknowledged,
                    "{key}, which was acknowledged before the shutdown"
                );
            }
            Err(_) => ensure!(!found.contains_key(&key), "the rejected key {key} must not exist"),
        }
    }
    Ok(())
}

async fn write_until_rejected(
    harness: &TestStore,
    task: usize,
) -> Result<Vec<(String, Result<Outcome, StoreError>)>, CaseError> {
    let mut results = Vec::new();
    for number in 0.. {
        let key = format!("{task}-{number:06}");
        let result = harness.store.write(batch(vec![put(&key, pattern(200))], None)?).await;
        let rejected = result.is_err();
        results.push((key, result));
        if rejected {
            break;
        }
    }
    Ok(results)
}

async fn store_is_ready_and_complete_after_shutdown_and_reopen(
    harness: TestStore,
) -> Result<(), CaseError> {
    let before = write_mixed_workload(&harness).await?;
    harness.store.shutdown().await?;
    let harness = harness.reopen().await?;
    ensure_eq!(harness.contents().await?, before, "the contents after a shutdown");
    harness.store.probe().await?;
    ensure_eq!(harness.store.status().state, StoreState::Ready, "the state after reopening");
    Ok(())
}
