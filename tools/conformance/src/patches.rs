//! Cases of C31: patches are made of what is there when their batch is applied.

use kvstore_types::{
    Applied, Edit, Expiry, Item, Kind, MediaType, Mutation, Outcome, Patch, Ttl, Unfit, UnfitItem,
    Value,
};

use super::{
    Stop,
    check::{cases, ensure, ensure_eq},
    test_store::{TestStore, applied, delete, if_absent, pattern, put, put_ttl, refused},
};

cases! {
    each_of_many_increments_of_a_key_counts: ["C2", "C31"],
    on_two_nodes_each_increment_counts: ["C2", "C31"],
    merges_of_a_key_lose_no_member: ["C2", "C31"],
    a_patch_changes_one_part_and_leaves_the_others: ["C17", "C28", "C31"],
    a_patch_that_does_not_fit_leaves_no_trace: ["C1", "C31"],
    to_a_patch_an_expired_entry_is_absent: ["C17", "C31"],
    a_repeat_of_an_increment_is_told_its_number: ["C19", "C31"],
    a_large_document_is_merged: ["C24", "C31"],
    a_text_is_counted_and_stays_a_text: ["C19", "C28", "C31"],
    the_first_increment_decides_when_a_counter_ends: ["C17", "C31"],
}

const CLIENTS: usize = 24;
const EACH: usize = 10;

fn patch(key: &str, edit: Edit) -> Item {
    patch_expiry(key, edit, Expiry::Keep)
}

fn patch_expiry(key: &str, edit: Edit, expiry: Expiry) -> Item {
    Item {
        mutation: Mutation::Patch(Patch { edit, expiry, value_bytes_max: 1 << 20 }),
        ..delete(key)
    }
}

fn increment(key: &str, by: i64) -> Item {
    patch(key, Edit::Increment(by))
}

fn merge(key: &str, text: &str) -> Item {
    patch(key, Edit::Merge(text.into()))
}

fn put_json(key: &str, text: &str) -> Item {
    let value = Value::from_stored(text.to_owned().into(), Some(MediaType::json()));
    Item { mutation: Mutation::Put { value, ttl: None }, ..delete(key) }
}

/// What the patches of a batch came to, as text.
fn values(applied: &Applied) -> Vec<(usize, String)> {
    applied
        .values
        .iter()
        .map(|(index, value)| (*index, String::from_utf8_lossy(&value.bytes).into_owned()))
        .collect()
}

async fn text(bed: &TestStore, key: &str) -> Result<Option<String>, Stop> {
    Ok(bed.value(key).await?.map(|value| String::from_utf8_lossy(&value).into_owned()))
}

/// Counts as often as all clients do, some of them at another node, and says what each was told.
async fn count(beds: [&TestStore; 2]) -> Result<Vec<i64>, Stop> {
    let racing = beds.map(|bed| {
        bed.race(CLIENTS / 2, |bed, _| async move {
            let mut numbers = Vec::with_capacity(EACH);
            for _ in 0..EACH {
                let applied = bed.apply(vec![increment("count", 1)]).await?;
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

async fn each_of_many_increments_of_a_key_counts(bed: TestStore) -> Result<(), Stop> {
    let numbers = count([&bed, &bed]).await?;
    let all = (CLIENTS * EACH) as i64;
    ensure_eq!(numbers, (1..=all).collect::<Vec<_>>(), "the numbers that the clients were told");
    ensure_eq!(text(&bed, "count").await?, Some(all.to_string()), "the number in the end");
    ensure_eq!(
        bed.header("count").await?.map(|header| header.version),
        Some(all as u64),
        "the version in the end"
    );
    if let Some(bed) = bed.reopen_if_kept().await? {
        ensure_eq!(
            text(&bed, "count").await?,
            Some(all.to_string()),
            "the number after a reopening"
        );
    }
    Ok(())
}

async fn on_two_nodes_each_increment_counts(bed: TestStore) -> Result<(), Stop> {
    let second = bed.second().await?;
    let numbers = count([&bed, &second]).await?;
    ensure_eq!(
        numbers,
        (1..=(CLIENTS * EACH) as i64).collect::<Vec<_>>(),
        "the numbers that the clients of both were told"
    );
    Ok(())
}

async fn merges_of_a_key_lose_no_member(bed: TestStore) -> Result<(), Stop> {
    bed.apply(vec![put_json("doc", r#"{"kept":1.10}"#)]).await?;
    bed.race(CLIENTS, |bed, task| async move {
        bed.apply(vec![merge("doc", &format!(r#"{{"m{task}":{task}}}"#))]).await
    })
    .await?;
    let found = text(&bed, "doc").await?.unwrap_or_default();
    ensure!(
        found.starts_with(r#"{"kept":1.10,"#),
        "what no patch names keeps every digit and its place: {found}"
    );
    for task in 0..CLIENTS {
        ensure!(
            found.contains(&format!(r#""m{task}":{task}"#)),
            "the member of client {task} is there: {found}"
        );
    }
    Ok(())
}

async fn a_patch_changes_one_part_and_leaves_the_others(bed: TestStore) -> Result<(), Stop> {
    bed.apply(vec![put_ttl("png", pattern(5_000), 60)]).await?;
    let png = Value::from_stored(pattern(5_000).into(), Some(MediaType::new("image/png")?));
    bed.apply(vec![Item { mutation: Mutation::Update { value: png.clone() }, ..delete("png") }])
        .await?;
    let ends = bed.header("png").await?.and_then(|header| header.expires_at);
    let later = Ttl::from_seconds(600)?;
    let done = bed
        .apply(vec![patch_expiry("png", Edit::Keep, Expiry::Set(Some(later))), increment("new", 5)])
        .await?;
    ensure_eq!(done.values.first(), Some(&(0, png.clone())), "the value that stays is told");
    let entry = bed.get("png").await?.ok_or_else(|| Stop::Failed("the key is gone".into()))?;
    ensure_eq!(
        (entry.value, entry.media_type),
        (Some(png.bytes.clone()), png.media_type.clone()),
        "the value"
    );
    ensure!(
        entry.header.expires_at > ends,
        "it expires later: {:?}, not {ends:?}",
        entry.header.expires_at
    );
    ensure_eq!(done.items[1].kind, Kind::Created, "an increment of an absent key");
    bed.apply(vec![patch_expiry("new", Edit::Increment(1), Expiry::Set(Some(later)))]).await?;
    let ends = bed.header("new").await?.and_then(|header| header.expires_at);
    bed.apply(vec![increment("new", 1)]).await?;
    ensure_eq!(
        bed.header("new").await?.and_then(|header| header.expires_at),
        ends,
        "the expiry after an increment"
    );
    Ok(())
}

async fn a_patch_that_does_not_fit_leaves_no_trace(bed: TestStore) -> Result<(), Stop> {
    bed.put("text", "text").await?;
    let before = bed.contents().await?;
    let absent = UnfitItem { index: 2, reason: Unfit::Absent };
    for (unfit, reason) in [
        (increment("text", 1), Unfit::NotInteger),
        (merge("text", "{}"), Unfit::NotJson),
        (patch("none", Edit::Keep), Unfit::Absent),
    ] {
        let what = format!("{unfit:?}");
        let outcome = bed
            .write(vec![put("other", "1"), unfit, merge("missing", "{}"), increment("count", 1)])
            .await?;
        ensure_eq!(
            outcome,
            Outcome::Unfit(vec![UnfitItem { index: 1, reason }, absent]),
            "the outcome of {what}"
        );
        ensure_eq!(bed.contents().await?, before, "all entries after {what}");
    }
    let late = bed.write(vec![if_absent(merge("text", "{}"))]).await?;
    ensure_eq!(refused(late)?.len(), 1, "a condition comes first");
    // Nothing is remembered of it: the same request fits later.
    let once = || vec![merge("doc", r#"{"a":1}"#)];
    ensure!(
        matches!(bed.write_once(once(), "once").await?, Outcome::Unfit(_)),
        "an absent key can't be merged"
    );
    bed.apply(vec![put_json("doc", "{}")]).await?;
    ensure_eq!(
        values(&applied(bed.write_once(once(), "once").await?)?),
        [(0, r#"{"a":1}"#.to_owned())],
        "the same once it fits"
    );
    Ok(())
}

async fn to_a_patch_an_expired_entry_is_absent(bed: TestStore) -> Result<(), Stop> {
    bed.apply(vec![patch_expiry(
        "count",
        Edit::Increment(40),
        Expiry::Set(Some(Ttl::from_seconds(5)?)),
    )])
    .await?;
    bed.advance(5);
    ensure!(
        matches!(bed.write(vec![merge("count", "{}")]).await?, Outcome::Unfit(_)),
        "there is nothing to merge"
    );
    let again = bed.apply(vec![increment("count", 1)]).await?;
    ensure_eq!(values(&again), [(0, "1".to_owned())], "it counts from nothing");
    let header = again.items[0].header;
    ensure_eq!(
        header.map(|header| (header.version, header.expires_at)),
        Some((1, None)),
        "version and expiry"
    );
    Ok(())
}

async fn a_repeat_of_an_increment_is_told_its_number(bed: TestStore) -> Result<(), Stop> {
    let items = || vec![increment("a", 2), put("b", "1"), increment("c", -3)];
    let first = applied(bed.write_once(items(), "once").await?)?;
    bed.apply(vec![increment("a", 40), delete("c")]).await?;
    let again = applied(bed.write_once(items(), "once").await?)?;
    ensure_eq!(again, Applied { replayed: true, ..first.clone() }, "the answer to a repeat");
    ensure_eq!(values(&first), [(0, "2".to_owned()), (2, "-3".to_owned())], "the numbers");
    ensure_eq!(text(&bed, "a").await?, Some("42".into()), "it was added once");
    let other = bed.write_once(vec![increment("a", 3)], "once").await?;
    ensure_eq!(other, Outcome::IdempotencyMismatch, "another number");
    Ok(())
}

async fn a_large_document_is_merged(bed: TestStore) -> Result<(), Stop> {
    let long = "x".repeat(300_000);
    bed.apply(vec![put_json("doc", &format!(r#"{{"long":"{long}","n":1}}"#))]).await?;
    let merged = format!(r#"{{"long":"{long}","n":2}}"#);
    bed.apply(vec![merge("doc", r#"{"n":2}"#)]).await?;
    ensure_eq!(text(&bed, "doc").await?, Some(merged.clone()), "the document");
    let doubled = bed
        .write(vec![merge("doc", &format!(r#"{{"a":"{long}","b":"{long}","c":"{long}"}}"#))])
        .await?;
    let bytes = merged.len() + 3 * (300_000 + 7);
    ensure_eq!(
        doubled,
        Outcome::Unfit(vec![UnfitItem { index: 0, reason: Unfit::TooLarge { bytes } }]),
        "a document over the limit"
    );
    ensure_eq!(text(&bed, "doc").await?, Some(merged), "the document after that");
    Ok(())
}

async fn a_text_is_counted_and_stays_a_text(bed: TestStore) -> Result<(), Stop> {
    let plain = Value::from_stored("7".into(), Some(MediaType::new("text/plain")?));
    bed.apply(vec![
        put("text", "41"),
        Item { mutation: Mutation::Put { value: plain, ttl: None }, ..delete("plain") },
    ])
    .await?;
    let items = || vec![increment("text", 1), increment("new", 1), increment("plain", -8)];
    let first = applied(bed.write_once(items(), "once").await?)?;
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
        "the numbers"
    );
    ensure_eq!(
        applied(bed.write_once(items(), "once").await?)?,
        Applied { replayed: true, ..first },
        "the answer to a repeat"
    );
    let stored = bed.get("text").await?.map(|entry| (entry.value, entry.media_type));
    ensure_eq!(stored, Some((Some("42".into()), None)), "what is stored");
    Ok(())
}

async fn the_first_increment_decides_when_a_counter_ends(bed: TestStore) -> Result<(), Stop> {
    let hit = |seconds| {
        Ok::<_, Stop>(patch(
            "hits",
            Edit::IncrementFor { by: 1, initial_ttl: Ttl::from_seconds(seconds)? },
        ))
    };
    let first = bed.apply(vec![hit(60)?]).await?;
    let expires_at = first.items[0].header.and_then(|header| header.expires_at);
    ensure!(expires_at.is_some(), "it has an end");
    bed.advance(30);
    ensure_eq!(
        values(&bed.apply(vec![hit(600)?]).await?),
        [(0, "2".to_owned())],
        "the number before the end"
    );
    ensure_eq!(
        bed.header("hits").await?.and_then(|header| header.expires_at),
        expires_at,
        "the end after the second hit"
    );
    bed.advance(31);
    ensure_eq!(
        values(&bed.apply(vec![hit(600)?]).await?),
        [(0, "1".to_owned())],
        "the number after the end"
    );
    Ok(())
}
