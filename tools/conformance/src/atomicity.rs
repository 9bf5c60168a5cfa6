//! Cases for C1 and C2: batches are atomic, and their outcomes match `evaluate`.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc};

use kvstore_types::{
    Entry, Header, IdempotencyRecord, Item, Key, KeyRange, Kind, Outcome, RangeQuery, Revision,
    Timestamp, Value, WriteBatch, evaluate, limits::BATCH_ITEMS_MAX,
};

use super::{
    CaseError,
    assertions::{cases, ensure, ensure_eq},
    test_store::{
        TestStore, applied, delete, failed_conditions, if_absent, if_present, if_revision, put,
        put_ttl,
    },
};

cases! {
    batch_is_applied_atomically: ["C1", "C13"],
    failed_condition_rejects_the_whole_batch: ["C1", "C11"],
    batch_of_maximum_size_is_applied: ["C1", "C24"],
    readers_never_see_a_partial_batch: ["C1", "C4", "C9"],
    pages_never_show_a_partial_batch: ["C1", "C4", "C5"],
    outcomes_match_evaluate: ["C2", "C12", "C15"],
    write_is_ordered_after_previously_acknowledged_writes: ["C2"],
    batches_with_opposite_key_order_are_serialized: ["C1", "C2"],
}

async fn batch_is_applied_atomically(harness: TestStore) -> Result<(), CaseError> {
    harness.put("old", "1").await?;
    harness.put("gone", "1").await?;
    let items = vec![put("new", "a"), put("old", "b"), delete("gone"), delete("never")];
    let done = harness.apply(items).await?;
    let kinds: Vec<_> = done.items.iter().map(|item| item.kind).collect();
    ensure_eq!(
        kinds,
        vec![Kind::Created, Kind::Updated, Kind::Deleted, Kind::Missing],
        "the outcome kinds, in item order"
    );
    let read = harness.get_many(&["new", "old", "gone", "never"]).await?;
    let headers: Vec<_> =
        read.iter().map(|entry| entry.as_ref().map(|entry| entry.header)).collect();
    let acknowledged: Vec<_> = done.items.iter().map(|item| item.header).collect();
    ensure_eq!(
        headers,
        acknowledged,
        "the headers that were read, compared with those acknowledged"
    );
    for header in headers.into_iter().flatten() {
        ensure_eq!(
            (header.revision, header.updated_at),
            (done.revision, done.stamp),
            "the entry has the revision and timestamp of its batch"
        );
    }
    Ok(())
}

async fn failed_condition_rejects_the_whole_batch(harness: TestStore) -> Result<(), CaseError> {
    harness.put("kept", "1").await?;
    harness.put("guard", "1").await?;
    let before = harness.contents().await?;
    for failing in [
        if_absent(put("guard", "2")),
        if_present(put("none", "2")),
        if_revision(Revision(u64::MAX), delete("guard")),
    ] {
        // Put the failing item first, in the middle and last. None of the other items may be
        // applied.
        let others = [put("kept", "2"), put("fresh", "2"), delete("kept")];
        for position in 0..=2 {
            let mut items = vec![others[position % 3].clone(), others[(position + 1) % 3].clone()];
            items.dedup_by(|a, b| a.key == b.key);
            items.insert(position.min(items.len()), failing.clone());
            failed_conditions(harness.write(items).await?)?;
            ensure_eq!(
                harness.contents().await?,
                before,
                "the contents after a batch that failed at item {position}"
            );
        }
    }
    Ok(())
}

async fn batch_of_maximum_size_is_applied(harness: TestStore) -> Result<(), CaseError> {
    let items: Vec<_> = (0..BATCH_ITEMS_MAX)
        .map(|number| put(&format!("key-{number:05}"), number.to_string()))
        .collect();
    let done = harness.apply(items).await?;
    ensure_eq!(done.items.len(), BATCH_ITEMS_MAX, "outcomes");
    let contents = harness.contents().await?;
    ensure_eq!(contents.len(), BATCH_ITEMS_MAX, "entries");
    for (number, entry) in contents.iter().enumerate() {
        ensure_eq!(entry.key.as_str(), format!("key-{number:05}"), "the key at index {number}");
        ensure_eq!(
            entry.value.as_deref(),
            Some(number.to_string().as_bytes()),
            "the value of {}",
            entry.key
        );
        ensure_eq!(entry.header.revision, done.revision, "the revision of {}", entry.key);
    }
    Ok(())
}

/// The keys that every batch overwrites while the readers run.
const SHARED_KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

/// Writes the round number to all shared keys. An additional key exists only in even rounds.
async fn write_round(harness: TestStore, round: u64) -> Result<(), CaseError> {
    let mut items: Vec<_> = SHARED_KEYS.iter().map(|key| put(key, round.to_string())).collect();
    items.push(if round.is_multiple_of(2) {
        put("even", round.to_string())
    } else {
        delete("even")
    });
    harness.apply(items).await.map(drop)
}

/// Checks that a snapshot contains either all of a batch or none of it.
fn check_snapshot<'a>(
    values: impl IntoIterator<Item = (&'a str, Option<(Revision, Vec<u8>)>)>,
) -> Result<Option<Revision>, CaseError> {
    let found: BTreeMap<_, _> = values.into_iter().collect();
    let first = found.get("a").cloned().flatten();
    for key in SHARED_KEYS {
        ensure_eq!(
            found.get(key).cloned().flatten(),
            first,
            "{key} compared with key a in the snapshot {found:?}"
        );
    }
    let even = found.get("even").cloned().flatten();
    let round = first
        .as_ref()
        .map(|(_, value)| String::from_utf8_lossy(value).parse::<u64>())
        .transpose()?;
    let expected = first.clone().filter(|_| round.is_some_and(|round| round % 2 == 0));
    ensure_eq!(even, expected, "the key that exists only in even rounds, in round {round:?}");
    Ok(first.map(|(revision, _)| revision))
}

async fn readers_never_see_a_partial_batch(harness: TestStore) -> Result<(), CaseError> {
    let keys = [&SHARED_KEYS[..], &["even"]].concat();
    let mut last = Revision(0);
    let mut writing = harness.keep_writing(write_round);
    while writing.next_check().is_some() {
        let read = harness.get_many(&keys).await?;
        let states = read.into_iter().map(|entry| {
            entry.map(|entry| (entry.header.revision, entry.value.unwrap_or_default().to_vec()))
        });
        if harness.has_common_snapshot() {
            let revision = check_snapshot(keys.iter().copied().zip(states))?.unwrap_or(last);
            ensure!(revision >= last, "a later read returned revision {revision} after {last}");
            last = revision;
        }
    }
    writing.stop().await?;
    check_pages_are_consistent(&harness).await?;
    harness.snapshot_verdict()
}

/// Reads all entries in both directions and checks that no batch is partially visible.
async fn check_pages_are_consistent(harness: &TestStore) -> Result<(), CaseError> {
    for reverse in [false, true] {
        let page =
            harness.read_range(&RangeQuery { reverse, ..RangeQuery::of(KeyRange::all()) }).await?;
        check_page(&page.entries)?;
    }
    Ok(())
}

fn check_page(entries: &[Entry]) -> Result<(), CaseError> {
    let state =
        |entry: &Entry| (entry.header.revision, entry.value.clone().unwrap_or_default().to_vec());
    check_snapshot(entries.iter().map(|entry| (entry.key.as_str(), Some(state(entry))))).map(drop)
}

async fn pages_never_show_a_partial_batch(harness: TestStore) -> Result<(), CaseError> {
    let mut writing = harness.keep_writing(write_round);
    while let Some(number) = writing.next_check() {
        let page = harness
            .read_range(&RangeQuery { reverse: number % 2 == 1, ..RangeQuery::of(KeyRange::all()) })
            .await?;
        if harness.has_common_snapshot() {
            check_page(&page.entries)?;
        }
    }
    writing.stop().await?;
    check_pages_are_consistent(&harness).await?;
    harness.snapshot_verdict()
}

/// A model of a store's headers and idempotency records, which evaluates batches without a real
/// store.
#[derive(Default)]
struct StoreModel {
    headers: BTreeMap<String, Header>,
    records: BTreeMap<String, IdempotencyRecord>,
}

impl StoreModel {
    /// Evaluates a batch with the revision and timestamp that the store assigned to it.
    fn write(&mut self, batch: &WriteBatch, revision: Revision, timestamp: Timestamp) -> Outcome {
        let current: Vec<_> =
            batch.items().iter().map(|item| self.headers.get(item.key.as_str()).copied()).collect();
        let record = batch.idempotency().and_then(|(key, _)| self.records.get(key.as_str()));
        // These batches contain no patches, so no value is ever requested.
        let no_value = |_: &Key| Ok::<_, Infallible>(Value::default());
        let Ok(evaluation) = evaluate(batch, &current, no_value, record, revision, timestamp);
        for change in &evaluation.changes {
            let key = change.item.key.as_str().to_owned();
            match &change.after {
                Some((header, _)) => self.headers.insert(key, *header),
                None => self.headers.remove(&key),
            };
        }
        if let (Some((key, _)), Some(record)) = (batch.idempotency(), evaluation.record) {
            self.records.insert(key.as_str().to_owned(), record);
        }
        evaluation.outcome
    }
}

async fn outcomes_match_evaluate(harness: TestStore) -> Result<(), CaseError> {
    let r = |revision: u64| Revision(revision);
    let steps: Vec<(Vec<Item>, Option<&str>)> = vec![
        (vec![delete("a")], None),
        (vec![put("a", "1")], Some("one")),
        (vec![put("a", "1")], Some("one")),
        (vec![put("a", "2")], Some("one")),
        (vec![if_absent(put("a", "2")), put("b", "2")], None),
        (vec![if_present(put("a", "2")), put_ttl("b", "2", 5)], Some("two")),
        (
            vec![
                if_revision(r(u64::MAX), put("a", "3")),
                if_absent(put("b", "3")),
                if_present(delete("c")),
            ],
            Some("three"),
        ),
        (vec![delete("c"), delete("a")], Some("three")),
        (vec![delete("c"), delete("a")], Some("three")),
        (vec![delete("c"), delete("a")], None),
        (vec![if_absent(put("a", "4")), if_absent(delete("c"))], None),
        (vec![if_present(delete("b"))], None),
        (vec![if_present(delete("b"))], None),
    ];
    let mut model = StoreModel::default();
    for (step, (items, idempotency)) in steps.into_iter().enumerate() {
        let batch = super::test_store::batch(items, idempotency)?;
        let outcome = harness.write_batch(Arc::clone(&batch)).await?;
        let (revision, timestamp) = match &outcome {
            Outcome::Applied(done) => (done.revision, done.stamp),
            _ => (Revision(u64::MAX), harness.now()),
        };
        ensure_eq!(outcome, model.write(&batch, revision, timestamp), "the outcome of step {step}");
        for key in ["a", "b", "c"] {
            ensure_eq!(
                harness.header(key).await?,
                model.headers.get(key).copied(),
                "the header of {key} after step {step}"
            );
        }
    }
    Ok(())
}

async fn write_is_ordered_after_previously_acknowledged_writes(
    harness: TestStore,
) -> Result<(), CaseError> {
    let mut last = harness.put("key", "0").await?;
    for round in 1..=50_u64 {
        let others = harness
            .race(
                4,
                |harness, task| async move { harness.put(&format!("other-{task}"), "x").await },
            )
            .await?;
        ensure_eq!(others.len(), 4, "the number of results from the other writers");
        let header = harness.put("key", round.to_string()).await?;
        ensure!(
            header.revision > last.revision,
            "revision {} came after {}",
            header.revision,
            last.revision
        );
        ensure!(
            header.updated_at > last.updated_at,
            "timestamp {:?} came after {:?}",
            header.updated_at,
            last.updated_at
        );
        ensure_eq!(header.version, last.version + 1, "the version after round {round}");
        last = header;
    }
    Ok(())
}

async fn batches_with_opposite_key_order_are_serialized(
    harness: TestStore,
) -> Result<(), CaseError> {
    let done = harness
        .race(12, |harness, task| async move {
            let mut revisions = Vec::new();
            for round in 0..20 {
                let value = format!("{task}-{round}");
                let (first, second) =
                    if task % 2 == 0 { ("left", "right") } else { ("right", "left") };
                let done = applied(
                    harness.write(vec![put(first, value.clone()), put(second, value)]).await?,
                )?;
                let versions: Vec<_> = done
                    .items
                    .iter()
                    .filter_map(|item| item.header)
                    .map(|header| header.version)
                    .collect();
                ensure!(
                    versions.len() == 2 && versions[0] == versions[1],
                    "both keys must be written by the same batches: {versions:?}"
                );
                revisions.push((versions[0], done.revision));
            }
            Ok(revisions)
        })
        .await?;
    let mut order: Vec<_> = done.into_iter().flatten().collect();
    order.sort_unstable();
    let versions: Vec<_> = order.iter().map(|(version, _)| *version).collect();
    ensure_eq!(versions, (1..=240).collect::<Vec<u64>>(), "each batch updated both keys once");
    ensure!(
        order.windows(2).all(|pair| pair[0].1 < pair[1].1),
        "revisions must increase with versions: {order:?}"
    );
    let read = harness.get_many(&["left", "right"]).await?;
    let final_states: Vec<_> =
        read.into_iter().flatten().map(|entry| (entry.header, entry.value)).collect();
    ensure!(
        final_states.len() == 2 && final_states[0] == final_states[1],
        "both keys must have the value of the last batch: {final_states:?}"
    );
    Ok(())
}
