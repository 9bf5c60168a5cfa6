//! Cases for clauses C4, C8, C9 and C33: which writes a read sees, and the order of its results.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use kvstore_storage::SnapshotKind;
use kvstore_types::{Consistency, Entry, KeyRange, Projection, RangeQuery};

use super::{
    CaseError,
    assertions::{cases, ensure, ensure_eq},
    test_store::{TestStore, delete, key_of, keys, pattern, put, put_ttl},
};

cases! {
    empty_store_returns_empty_results: ["C5", "C9"],
    every_kind_of_read_sees_an_acknowledged_write: ["C4"],
    reads_are_never_behind_an_acknowledged_write: ["C4"],
    stale_read_reflects_the_applied_revision: ["C4"],
    header_reads_agree_with_full_reads: ["C8"],
    multi_key_read_preserves_the_requested_order: ["C9"],
    multi_key_read_uses_one_snapshot: ["C9"],
    multi_key_read_omits_only_unneeded_large_values: ["C37"],
    read_each_matches_single_reads: ["C33", "C17"],
    snapshot_does_not_see_later_writes: ["C35"],
    lasting_snapshot_keeps_its_time: ["C35", "C40"],
}

async fn empty_store_returns_empty_results(harness: TestStore) -> Result<(), CaseError> {
    ensure_eq!(harness.get("a").await?, None, "a missing key");
    ensure_eq!(harness.get_many(&["a", "b"]).await?, vec![None, None], "missing keys");
    ensure_eq!(harness.get_many(&[]).await?, Vec::<Option<Entry>>::new(), "no keys");
    for reverse in [false, true] {
        let page =
            harness.read_range(&RangeQuery { reverse, ..RangeQuery::of(KeyRange::all()) }).await?;
        ensure!(
            page.entries.is_empty() && page.next.is_none(),
            "a page of an empty store: {page:?}"
        );
    }
    Ok(())
}

async fn multi_key_read_omits_only_unneeded_large_values(
    harness: TestStore,
) -> Result<(), CaseError> {
    for size in [0, 4_096, 4_097, 100_000] {
        harness.put(&format!("{size}"), pattern(size)).await?;
    }
    let names = ["4097", "missing", "0", "100000", "4096", "4097"];
    let keys = names.iter().map(|name| key_of(name)).collect::<Result<Vec<_>, _>>()?;
    let full = harness.get_many(&names).await?;

    let mut reads = vec![(0, harness.store.read_retained(&keys).await?.value)];
    for count in 0..=keys.len() {
        let read = harness.store.read_values_and_headers(&keys, count, Consistency::Linearizable);
        reads.push((count, read.await?.value));
    }

    for (count, read) in reads {
        ensure_eq!(read.len(), full.len(), "the number of entries with {count} values");
        for (index, (found, mut expected)) in read.into_iter().zip(full.clone()).enumerate() {
            if let (Some(found), Some(expected)) = (&found, &mut expected)
                && found.value.is_none()
                && index >= count
                && expected.header.value_len > 4_096
            {
                expected.value = None;
            }
            ensure_eq!(found, expected, "entry {index} of a read of {count} values");
        }
    }
    Ok(())
}

async fn every_kind_of_read_sees_an_acknowledged_write(
    harness: TestStore,
) -> Result<(), CaseError> {
    for round in 0..100_usize {
        // Use sizes on both sides of the inline limit, and delete the key every third round.
        let value = pattern([0, 10, 4096, 4097, 20_000][round % 5]);
        let header = harness.put("key", value.clone()).await?;
        let entry = Entry::new(key_of("key")?, header, value.into());
        check_all_reads(&harness, Some(&entry), round).await?;
        check_all_reads(&harness, Some(&entry), round).await?;
        if round % 3 == 0 {
            super::test_store::applied(harness.delete("key").await?)?;
            check_all_reads(&harness, None, round).await?;
        }
    }
    Ok(())
}

async fn check_all_reads(
    harness: &TestStore,
    expected: Option<&Entry>,
    round: usize,
) -> Result<(), CaseError> {
    let expected = expected.cloned();
    ensure_eq!(harness.get("key").await?, expected, "a read in round {round}");
    ensure_eq!(
        harness.get_many(&["key"]).await?,
        vec![expected.clone()],
        "a multi-key read in round {round}"
    );
    ensure_eq!(
        harness.contents().await?,
        expected.clone().into_iter().collect::<Vec<_>>(),
        "a page in round {round}"
    );
    let header =
        harness.store.read(&key_of("key")?, Projection::Header, Consistency::Linearizable).await?;
    ensure_eq!(
        header.map(|entry| entry.header),
        expected.map(|entry| entry.header),
        "a header in round {round}"
    );
    Ok(())
}

async fn reads_are_never_behind_an_acknowledged_write(harness: TestStore) -> Result<(), CaseError> {
    const WRITES: u64 = 400;
    let (acknowledged, finished) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let writer = tokio::spawn({
        let (harness, acknowledged, finished) =
            (harness.clone(), Arc::clone(&acknowledged), Arc::clone(&finished));
        async move {
            let written = write_numbers(&harness, WRITES, &acknowledged).await;
            finished.store(true, Ordering::SeqCst);
            written
        }
    });
    let readers = harness.race(4, |harness, reader| {
        let (acknowledged, finished) = (Arc::clone(&acknowledged), Arc::clone(&finished));
        async move {
            let (mut last, mut is_finished) = (0, false);
            while !is_finished {
                is_finished = finished.load(Ordering::SeqCst);
                let min_version = acknowledged.load(Ordering::SeqCst).max(last);
                let entry = match reader {
                    0 => harness.get("key").await?,
                    1 => harness.get_many(&["key"]).await?.into_iter().next().flatten(),
                    2 => harness
                        .read_range(&RangeQuery::of(KeyRange::all()))
                        .await?
                        .entries
                        .into_iter()
                        .next(),
                    _ => {
                        harness
                            .store
                            .read(&key_of("key")?, Projection::Header, Consistency::Linearizable)
                            .await?
                    }
                };
                let seen = entry.map_or(0, |entry| entry.header.version);
                ensure!(
                    seen >= min_version,
                    "reader {reader} saw version {seen} after {min_version} was acknowledged or \
                     seen"
                );
                last = seen;
                // Yield, because a reader that never waits would starve the writer on a
                // single-threaded runtime.
                tokio::task::yield_now().await;
            }
            Ok(())
        }
    });
    let read = readers.await;
    super::test_store::joined(writer).await?;
    read.map(drop)
}

async fn write_numbers(
    harness: &TestStore,
    writes: u64,
    acknowledged: &AtomicU64,
) -> Result<(), CaseError> {
    for number in 1..=writes {
        let header = harness.put("key", number.to_string()).await?;
        ensure_eq!(header.version, number, "the version of write {number}");
        acknowledged.store(number, Ordering::SeqCst);
    }
    Ok(())
}

async fn stale_read_reflects_the_applied_revision(harness: TestStore) -> Result<(), CaseError> {
    for round in 0..50_u64 {
        let header = harness.put("key", round.to_string()).await?;
        while harness.store.applied_revision() < header.revision {
            kvstore_testkit::pause().await;
        }
        let read =
            harness.store.read(&key_of("key")?, Projection::Full, Consistency::Stale).await?;
        ensure_eq!(
            read.map(|entry| entry.header),
            Some(header),
            "a stale read at applied revision {}",
            header.revision
        );
        ensure!(
            harness.store.status().applied >= header.revision,
            "the status in round {round} should report the applied revision"
        );
        if !harness.has_store_wide_order() {
            continue;
        }
        let page = harness
            .store
            .read_range(&RangeQuery::of(KeyRange::all()), Consistency::Stale)
            .await?
            .value;
        ensure!(
            page.applied >= header.revision,
            "a stale page should report the revision that it reflects"
        );
    }
    harness.store.probe().await?;
    if !harness.has_store_wide_order() {
        return Err(CaseError::WeakerGuarantee(
            "revisions are not ordered store-wide, so a stale read cannot report the revision \
             that it reflects",
        ));
    }
    Ok(())
}

async fn header_reads_agree_with_full_reads(harness: TestStore) -> Result<(), CaseError> {
    let sizes = [0, 1, 4095, 4096, 4097, 100_000];
    for (at, size) in sizes.iter().enumerate() {
        let item = if at % 2 == 0 {
            put(&format!("{size}"), pattern(*size))
        } else {
            put_ttl(&format!("{size}"), pattern(*size), 100)
        };
        harness.apply(vec![item]).await?;
    }
    let full = harness.contents().await?;
    let headers_only: Vec<_> =
        full.iter().map(|entry| Entry { value: None, ..entry.clone() }).collect();
    for reverse in [false, true] {
        let mut expected = headers_only.clone();
        if reverse {
            expected.reverse();
        }
        let scan = RangeQuery {
            projection: Projection::Header,
            reverse,
            ..RangeQuery::of(KeyRange::all())
        };
        ensure_eq!(harness.entries(scan).await?, expected, "a page of headers, reverse: {reverse}");
    }
    for entry in &full {
        let value = entry.value.as_ref().map(|value| value.len() as u64);
        ensure_eq!(value, Some(entry.header.value_len), "the length of the value of {}", entry.key);
        // Read the header both before and after a full read, because the full read may warm a cache
        // that then serves the header.
        for _ in 0..2 {
            let header = harness
                .store
                .read(&entry.key, Projection::Header, Consistency::Linearizable)
                .await?;
            ensure_eq!(
                header,
                Some(Entry { value: None, ..entry.clone() }),
                "the header of {}",
                entry.key
            );
            ensure_eq!(
                harness.get(entry.key.as_str()).await?,
                Some(entry.clone()),
                "the entry of {}",
                entry.key
            );
        }
    }
    Ok(())
}

async fn multi_key_read_preserves_the_requested_order(harness: TestStore) -> Result<(), CaseError> {
    harness.apply(vec![put("a", "1"), put("b", pattern(5000)), put("é", "3")]).await?;
    let requested = ["é", "none", "b", "a", "b", "also none", "é"];
    let read = harness.get_many(&requested).await?;
    ensure_eq!(read.len(), requested.len(), "one result per key");
    for (key, entry) in requested.iter().zip(read) {
        ensure_eq!(entry, harness.get(key).await?, "the result for {key}");
    }
    let all: Vec<_> = (0..1000).map(|number| format!("many-{number:04}")).collect();
    harness
        .apply(all.iter().filter(|key| key.ends_with('7')).map(|key| put(key, "x")).collect())
        .await?;
    let names: Vec<_> = all.iter().rev().map(String::as_str).collect();
    let found: Vec<_> = harness.get_many(&names).await?.into_iter().flatten().collect();
    let expected: Vec<_> = names.iter().copied().filter(|key| key.ends_with('7')).collect();
    ensure_eq!(keys(&found), expected, "the existing keys, in the requested order");
    Ok(())
}

async fn multi_key_read_uses_one_snapshot(harness: TestStore) -> Result<(), CaseError> {
    // The writer only moves a token between two keys, so every snapshot contains exactly one.
    async fn move_token(harness: TestStore, round: u64) -> Result<(), CaseError> {
        let (from, to) =
            if round.is_multiple_of(2) { ("left", "right") } else { ("right", "left") };
        harness.apply(vec![super::test_store::delete(from), put(to, "token")]).await.map(drop)
    }
    harness.put("left", "token").await?;
    let mut writer = harness.keep_writing(move_token);
    while writer.next_check().is_some() {
        let found = harness.get_many(&["left", "right"]).await?.into_iter().flatten().count();
        ensure!(found == 1 || !harness.has_common_snapshot(), "{found} tokens in one snapshot");
    }
    writer.stop().await?;
    let found = harness.get_many(&["left", "right"]).await?.into_iter().flatten().count();
    ensure_eq!(found, 1, "tokens at the end");
    harness.snapshot_verdict()
}

async fn read_each_matches_single_reads(harness: TestStore) -> Result<(), CaseError> {
    harness
        .apply(vec![
            put("a", "1"),
            put("empty", ""),
            put("large", pattern(70_000)),
            put("é", "3"),
            put_ttl("expired", "4", 1),
        ])
        .await?;
    harness.advance(2);
    let requested = ["é", "a", "none", "empty", "large", "expired", "a"];
    let mut expected = Vec::new();
    for key in requested {
        expected.push(harness.value(key).await?);
        let key = key_of(key)?;
        for projection in [Projection::Header, Projection::Full] {
            for consistency in [Consistency::Linearizable, Consistency::Stale] {
                let started = harness.store.start_read(&key, projection, consistency).await?;
                let read = harness.store.read(&key, projection, consistency).await?;
                ensure!(started == read, "start_read and read disagree about {key}");
            }
        }
    }
    for wanted in 1..=requested.len() {
        let mut visited = Vec::new();
        while visited.len() < wanted {
            let before = visited.len();
            let mut visit = |value: Option<&kvstore_types::ValueParts>| {
                visited.push(value.map(|value| value.bytes.to_vec()));
                visited.len() < wanted
            };
            harness
                .store
                .read_each(&requested[before..], Consistency::Linearizable, &mut visit)
                .await?;
            ensure!(visited.len() > before, "no value was returned starting at key {before}");
        }
        ensure!(
            visited == expected[..wanted],
            "got {} values, which differ from the {wanted} expected",
            visited.len()
        );
    }
    Ok(())
}

async fn snapshot_does_not_see_later_writes(harness: TestStore) -> Result<(), CaseError> {
    harness.apply(vec![put("a", "1"), put("b", pattern(10_000)), put("c", "3")]).await?;
    let before = harness.get_many(&["a", "b", "c", "d"]).await?;
    let Some(snapshot) = harness.store.snapshot(SnapshotKind::Brief).await? else { return Ok(()) };
    let all = [key_of("a")?, key_of("b")?, key_of("c")?, key_of("d")?];
    ensure_eq!(snapshot.read_many(&all[..1]).await?.value, before[..1].to_vec(), "the first read");
    harness.apply(vec![put("a", "5"), put("b", "6"), delete("c"), put("d", "7")]).await?;
    ensure!(harness.get_many(&["d"]).await?[0].is_some(), "other reads must see the write");
    ensure_eq!(snapshot.read_many(&all).await?.value, before, "a read after the write");
    let page = snapshot.read_range(&RangeQuery::of(KeyRange::prefix(""))).await?.value;
    let listed: Vec<_> = page.entries.into_iter().map(|entry| entry.key).collect();
    ensure_eq!(listed, all[..3].to_vec(), "the keys of a page");
    Ok(())
}

async fn lasting_snapshot_keeps_its_time(harness: TestStore) -> Result<(), CaseError> {
    let large = pattern(100_000);
    let items = vec![put_ttl("a", "1", 5), put_ttl("b", "2", 100), put_ttl("c", large, 100)];
    harness.apply(items).await?;
    harness.advance(10);
    let before = harness.get_many(&["a", "b", "c"]).await?;
    let Some(snapshot) = harness.store.snapshot(SnapshotKind::Lasting).await? else {
        return Ok(());
    };
    ensure_eq!(snapshot.time(), Some(harness.now()), "the time of the snapshot");

    harness.advance(1_000);
    harness.apply(vec![put("a", "3"), put("b", "4")]).await?;
    ensure_eq!(harness.get("c").await?, None, "other reads must see the expiry");

    let all = [key_of("a")?, key_of("b")?, key_of("c")?];
    ensure_eq!(snapshot.read_many(&all).await?.value, before, "a read after the expiry");
    let scan = RangeQuery { projection: Projection::Full, ..RangeQuery::of(KeyRange::all()) };
    let page = snapshot.read_range(&scan).await?.value;
    ensure_eq!(page.entries, Vec::from_iter(before.into_iter().flatten()), "a page");
    Ok(())
}
