//! Cases for C31: a patch applies to the value that is current when its batch is applied.

use kvstore_types::{
    Applied, Edit, Expiry, FailedPatch, Item, Kind, MediaType, Mutation, Outcome, Patch,
    PatchError, Ttl, Value,
};

use super::{
    CaseError,
    assertions::{cases, ensure, ensure_eq},
    test_store::{TestStore, applied, delete, failed_conditions, if_absent, pattern, put, put_ttl},
};

cases! {
    concurrent_increments_are_all_counted: ["C2", "C31"],
    concurrent_increments_on_two_nodes_are_all_counted: ["C2", "C31"],
    concurrent_merges_lose_no_field: ["C2", "C31"],
    patch_preserves_the_parts_it_does_not_change: ["C17", "C28", "C31"],
    inapplicable_patch_has_no_effect: ["C1", "C31"],
    patch_treats_an_expired_entry_as_missing: ["C17", "C31"],
    retried_increment_returns_the_original_result: ["C19", "C31"],
    large_document_is_merged: ["C24", "C31"],
    incrementing_a_string_preserves_its_media_type: ["C19", "C28", "C31"],
    first_increment_sets_the_counter_expiry: ["C17", "C31"],
}

const CLIENTS: usize = 24;
const INCREMENTS_PER_CLIENT: usize = 10;

fn patch(key: &str, edit: Edit) -> Item {
    patch_expiry(key, edit, Expiry::Keep)
}

fn patch_expiry(key: &str, edit: Edit, expiry: Expiry) -> Item {
    Item {
        mutation: Mutation::Patch(Patch { edit, expiry, value_bytes_max: 1 << 20 }),
        ..delete(key)
    }
}

fn increment(key: &str, delta: i64) -> Item {
    patch(key, Edit::Increment(delta))
}

fn merge(key: &str, text: &str) -> Item {
    patch(key, Edit::Merge(text.into()))
}

fn put_json(key: &str, text: &str) -> Item {
    let value = Value::from_stored(text.to_owned().into(), Some(MediaType::json()));
    Item { mutation: Mutation::Put { value, ttl: None }, ..delete(key) }
}

/// Returns the values that a batch's patches produced, as strings.
fn values(applied: &Applied) -> Vec<(usize, String)> {
    applied
        .values
        .iter()
        .map(|(index, value)| (*index, String::from_utf8_lossy(&value.bytes).into_owned()))
        .collect()
}

async fn text(harness: &TestStore, key: &str) -> Result<Option<String>, CaseError> {
    Ok(harness.value(key).await?.map(|value| String::from_utf8_lossy(&value).into_owned()))
}

/// Runs concurrent increments, split between two nodes, and returns the sorted results that the
/// clients received.
async fn increment_concurrently(nodes: [&TestStore; 2]) -> Result<Vec<i64>, CaseError> {
    let racing = nodes.map(|harness| {
        harness.race(CLIENTS / 2, |harness, _| async move {
            let mut numbers = Vec::with_capacity(INCREMENTS_PER_CLIENT);
            for _ in 0..INCREMENTS_PER_CLIENT {
                let applied = harness.apply(vec![increment("count", 1)]).await?;
                numbers.push(
                    values(&applied)
                        .first()
                        .and_then(|(_, number)| number.parse::<i64>().ok())
                        .unwrap_or_default(),
                );
            }
            Ok(numbers)
        })
    });
    let [one, other] = racing;
    let (one, other) = tokio::try_join!(one, other)?;
    let mut numbers: Vec<_> = one.into_iter().chain(other).flatten().collect();
    numbers.sort_unstable();
    Ok(numbers)
}

async fn concurrent_increments_are_all_counted(harness: TestStore) -> Result<(), CaseError> {
    let numbers = increment_concurrently([&harness, &harness]).await?;
    let total = (CLIENTS * INCREMENTS_PER_CLIENT) as i64;
    ensure_eq!(numbers, (1..=total).collect::<Vec<_>>(), "the results that the clients received");
    ensure_eq!(text(&harness, "count").await?, Some(total.to_string()), "the final counter value");
    ensure_eq!(
        harness.header("count").await?.map(|header| header.version),
        Some(total as u64),
        "the final version"
    );
    if let Some(harness) = harness.reopen_if_persistent().await? {
        ensure_eq!(
            text(&harness, "count").await?,
            Some(total.to_string()),
            "the counter value after reopening"
        );
    }
    Ok(())
}

async fn concurrent_increments_on_two_nodes_are_all_counted(
    harness: TestStore,
) -> Result<(), CaseError> {
    let second = harness.second_node().await?;
    let numbers = increment_concurrently([&harness, &second]).await?;
    ensure_eq!(
        numbers,
        (1..=(CLIENTS * INCREMENTS_PER_CLIENT) as i64).collect::<Vec<_>>(),
        "the results that the clients of both nodes received"
    );
    Ok(())
}

async fn concurrent_merges_lose_no_field(harness: TestStore) -> Result<(), CaseError> {
    harness.apply(vec![put_json("doc", r#"{"kept":1.10}"#)]).await?;
    harness
        .race(CLIENTS, |harness, task| async move {
            harness.apply(vec![merge("doc", &format!(r#"{{"m{task}":{task}}}"#))]).await
        })
        .await?;
    let found = text(&harness, "doc").await?.unwrap_or_default();
    ensure!(
        found.starts_with(r#"{"kept":1.10,"#),
        "an unpatched field must keep its exact digits and its position: {found}"
    );
    for task in 0..CLIENTS {
        ensure!(
            found.contains(&format!(r#""m{task}":{task}"#)),
            "the field of client {task} must exist: {found}"
        );
    }
    Ok(())
}

async fn patch_preserves_the_parts_it_does_not_change(harness: TestStore) -> Result<(), CaseError> {
    harness.apply(vec![put_ttl("png", pattern(5_000), 60)]).await?;
    let png = Value::from_stored(pattern(5_000).into(), Some(MediaType::new("image/png")?));
    harness
        .apply(vec![Item { mutation: Mutation::Update { value: png.clone() }, ..delete("png") }])
        .await?;
    let previous_expiry = harness.header("png").await?.and_then(|header| header.expires_at);
    let later = Ttl::from_seconds(600)?;
    let done = harness
        .apply(vec![patch_expiry("png", Edit::Keep, Expiry::Set(Some(later))), increment("new", 5)])
        .await?;
    ensure_eq!(done.values.first(), Some(&(0, png.clone())), "the unchanged value is returned");
    let entry =
        harness.get("png").await?.ok_or_else(|| CaseError::Failed("the key is missing".into()))?;
    ensure_eq!(
        (entry.value, entry.media_type),
        (Some(png.bytes.clone()), png.media_type.clone()),
        "the value"
    );
    ensure!(
        entry.header.expires_at > previous_expiry,
        "the new expiry {:?} must be later than {previous_expiry:?}",
        entry.header.expires_at
    );
    ensure_eq!(done.items[1].kind, Kind::Created, "an increment of a missing key");
    harness.apply(vec![patch_expiry("new", Edit::Increment(1), Expiry::Set(Some(later)))]).await?;
    let previous_expiry = harness.header("new").await?.and_then(|header| header.expires_at);
    harness.apply(vec![increment("new", 1)]).await?;
    ensure_eq!(
        harness.header("new").await?.and_then(|header| header.expires_at),
        previous_expiry,
        "the expiry after an increment"
    );
    Ok(())
}

async fn inapplicable_patch_has_no_effect(harness: TestStore) -> Result<(), CaseError> {
    harness.put("text", "text").await?;
    let before = harness.contents().await?;
    let absent = FailedPatch { index: 2, reason: PatchError::Absent };
    for (inapplicable, reason) in [
        (increment("text", 1), PatchError::NotInteger),
        (merge("text", "{}"), PatchError::NotJson),
        (patch("none", Edit::Keep), PatchError::Absent),
    ] {
        let description = format!("{inapplicable:?}");
        let outcome = harness
            .write(vec![
                put("other", "1"),
                inapplicable,
                merge("missing", "{}"),
                increment("count", 1),
            ])
            .await?;
        ensure_eq!(
            outcome,
            Outcome::PatchFailed(vec![FailedPatch { index: 1, reason }, absent]),
            "the outcome of {description}"
        );
        ensure_eq!(harness.contents().await?, before, "all entries after {description}");
    }
    let with_failing_condition = harness.write(vec![if_absent(merge("text", "{}"))]).await?;
    ensure_eq!(
        failed_conditions(with_failing_condition)?.len(),
        1,
        "a condition is checked before the patch"
    );
    // A failed patch leaves no idempotency record, so the same request can succeed later.
    let once = || vec![merge("doc", r#"{"a":1}"#)];
    ensure!(
        matches!(
            harness.write_with_idempotency_key(once(), "once").await?,
            Outcome::PatchFailed(_)
        ),
        "a merge into a missing key must fail"
    );
    harness.apply(vec![put_json("doc", "{}")]).await?;
    ensure_eq!(
        values(&applied(harness.write_with_idempotency_key(once(), "once").await?)?),
        [(0, r#"{"a":1}"#.to_owned())],
        "the same request once the key exists"
    );
    Ok(())
}

async fn patch_treats_an_expired_entry_as_missing(harness: TestStore) -> Result<(), CaseError> {
    harness
        .apply(vec![patch_expiry(
            "count",
            Edit::Increment(40),
            Expiry::Set(Some(Ttl::from_seconds(5)?)),
        )])
        .await?;
    harness.advance(6);
    ensure!(
        matches!(harness.write(vec![merge("count", "{}")]).await?, Outcome::PatchFailed(_)),
        "a merge into an expired key must fail"
    );
    let again = harness.apply(vec![increment("count", 1)]).await?;
    ensure_eq!(values(&again), [(0, "1".to_owned())], "the increment starts from zero");
    let header = again.items[0].header;
    ensure_eq!(
        header.map(|header| (header.version, header.expires_at)),
        Some((1, None)),
        "the version and expiry"
    );
    Ok(())
}

async fn retried_increment_returns_the_original_result(
    harness: TestStore,
) -> Result<(), CaseError> {
    let items = || vec![increment("a", 2), put("b", "1"), increment("c", -3)];
    let first = applied(harness.write_with_idempotency_key(items(), "once").await?)?;
    harness.apply(vec![increment("a", 40), delete("c")]).await?;
    let again = applied(harness.write_with_idempotency_key(items(), "once").await?)?;
    ensure_eq!(again, Applied { replayed: true, ..first.clone() }, "the outcome of a retry");
    ensure_eq!(
        values(&first),
        [(0, "2".to_owned()), (2, "-3".to_owned())],
        "the increment results"
    );
    ensure_eq!(
        text(&harness, "a").await?,
        Some("42".into()),
        "the counter is incremented only once"
    );
    let other = harness.write_with_idempotency_key(vec![increment("a", 3)], "once").await?;
    ensure_eq!(
        other,
        Outcome::IdempotencyMismatch,
        "a different increment with the same idempotency key"
    );
    Ok(())
}

async fn large_document_is_merged(harness: TestStore) -> Result<(), CaseError> {
    let long = "x".repeat(300_000);
    harness.apply(vec![put_json("doc", &format!(r#"{{"long":"{long}","n":1}}"#))]).await?;
    let merged = format!(r#"{{"long":"{long}","n":2}}"#);
    harness.apply(vec![merge("doc", r#"{"n":2}"#)]).await?;
    ensure_eq!(text(&harness, "doc").await?, Some(merged.clone()), "the document");
    let oversized = harness
        .write(vec![merge("doc", &format!(r#"{{"a":"{long}","b":"{long}","c":"{long}"}}"#))])
        .await?;
    let bytes = merged.len() + 3 * (300_000 + 7);
    ensure_eq!(
        oversized,
        Outcome::PatchFailed(vec![FailedPatch {
            index: 0,
            reason: PatchError::TooLarge { bytes }
        }]),
        "a document over the limit"
    );
    ensure_eq!(text(&harness, "doc").await?, Some(merged), "the document after the rejected merge");
    Ok(())
}

async fn incrementing_a_string_preserves_its_media_type(
    harness: TestStore,
) -> Result<(), CaseError> {
    let plain = Value::from_stored("7".into(), Some(MediaType::new("text/plain")?));
    harness
        .apply(vec![
            put("text", "41"),
            Item { mutation: Mutation::Put { value: plain, ttl: None }, ..delete("plain") },
        ])
        .await?;
    let items = || vec![increment("text", 1), increment("new", 1), increment("plain", -8)];
    let first = applied(harness.write_with_idempotency_key(items(), "once").await?)?;
    let media_types =
        first.values.iter().map(|(_, value)| value.media_type.as_ref().map(MediaType::as_str));
    ensure_eq!(
        media_types.collect::<Vec<_>>(),
        [None, Some(MediaType::JSON), Some("text/plain")],
        "the media types"
    );
    ensure_eq!(
        values(&first),
        [(0, "42".to_owned()), (1, "1".to_owned()), (2, "-1".to_owned())],
        "the increment results"
    );
    ensure_eq!(
        applied(harness.write_with_idempotency_key(items(), "once").await?)?,
        Applied { replayed: true, ..first },
        "the outcome of a retry"
    );
    let stored = harness.get("text").await?.map(|entry| (entry.value, entry.media_type));
    ensure_eq!(stored, Some((Some("42".into()), None)), "the stored value and media type");
    Ok(())
}

async fn first_increment_sets_the_counter_expiry(harness: TestStore) -> Result<(), CaseError> {
    let hit = |seconds| {
        Ok::<_, CaseError>(patch(
            "hits",
            Edit::IncrementFor { by: 1, initial_ttl: Ttl::from_seconds(seconds)? },
        ))
    };
    let first = harness.apply(vec![hit(60)?]).await?;
    let expires_at = first.items[0].header.and_then(|header| header.expires_at);
    ensure!(expires_at.is_some(), "the counter must have an expiry");
    harness.advance(30);
    ensure_eq!(
        values(&harness.apply(vec![hit(600)?]).await?),
        [(0, "2".to_owned())],
        "the counter before it expires"
    );
    ensure_eq!(
        harness.header("hits").await?.and_then(|header| header.expires_at),
        expires_at,
        "the expiry after the second increment"
    );
    harness.advance(31);
    ensure_eq!(
        values(&harness.apply(vec![hit(600)?]).await?),
        [(0, "1".to_owned())],
        "the counter after it expired"
    );
    Ok(())
}
