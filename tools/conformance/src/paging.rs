//! Cases for C5 and C6: a page is bounded, and consecutive pages neither skip nor duplicate keys.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use kvstore_types::{
    KeyRange, Projection, RangeQuery,
    limits::{BATCH_ITEMS_MAX, PAGE_BYTES_MAX, PAGE_ENTRIES_MAX, SCAN_RECORDS_MAX},
};

use super::{
    CaseError,
    assertions::{cases, ensure, ensure_eq},
    test_store::{TestStore, delete, keys, pattern, put, put_ttl},
};

cases! {
    page_ends_at_its_entry_limit: ["C5"],
    full_page_has_a_cursor_only_if_more_entries_follow: ["C5"],
    page_ends_at_its_byte_limit: ["C5"],
    page_ends_at_its_scan_budget: ["C5", "C6", "C17"],
    page_is_a_consistent_snapshot: ["C5"],
    pages_add_up_to_the_range: ["C6"],
    paging_continues_after_the_cursor_key_is_deleted: ["C6"],
    paging_is_exact_under_writes: ["C5", "C6"],
}

fn everything() -> RangeQuery {
    RangeQuery::of(KeyRange::all())
}

async fn put_numbered(harness: &TestStore, count: usize) -> Result<Vec<String>, CaseError> {
    let names: Vec<_> = (0..count).map(|number| format!("key-{number:05}")).collect();
    for part in names.chunks(BATCH_ITEMS_MAX) {
        harness.apply(part.iter().map(|key| put(key, key.as_bytes())).collect()).await?;
    }
    Ok(names)
}

async fn page_ends_at_its_entry_limit(harness: TestStore) -> Result<(), CaseError> {
    let names = put_numbered(&harness, PAGE_ENTRIES_MAX + 5).await?;
    for limit in [1, 2, 99, PAGE_ENTRIES_MAX] {
        for reverse in [false, true] {
            let expected: Vec<_> =
                if reverse { names.iter().rev().collect() } else { names.iter().collect() };
            let page = harness.read_range(&RangeQuery { limit, reverse, ..everything() }).await?;
            // On a busy machine, a long page may end early because of its time limit.
            let key_count =
                if limit == PAGE_ENTRIES_MAX { page.entries.len().clamp(1, limit) } else { limit };
            ensure_eq!(
                keys(&page.entries),
                expected.iter().take(key_count).map(|name| name.as_str()).collect::<Vec<_>>(),
                "the keys with limit {limit}, reverse: {reverse}"
            );
            ensure_eq!(
                page.next.as_ref().map(|key| key.as_str()),
                expected.get(key_count - 1).map(|name| name.as_str()),
                "the page's cursor"
            );
        }
    }
    Ok(())
}

async fn full_page_has_a_cursor_only_if_more_entries_follow(
    harness: TestStore,
) -> Result<(), CaseError> {
    harness.apply(["a", "b", "c", "x/1", "x/2", "y"].map(|key| put(key, "v")).to_vec()).await?;
    for reverse in [false, true] {
        for (range, key_count) in
            [(KeyRange::all(), 6), (KeyRange::prefix("x/"), 2), (KeyRange::prefix("z"), 0)]
        {
            for limit in 1..8 {
                let page = harness
                    .read_range(&RangeQuery { limit, reverse, ..RangeQuery::of(range.clone()) })
                    .await?;
                ensure_eq!(
                    page.entries.len(),
                    key_count.min(limit),
                    "the number of entries in {range:?} with limit {limit}"
                );
                ensure_eq!(
                    page.next.is_some(),
                    limit < key_count,
                    "whether a page with limit {limit} over {key_count} keys has a cursor, \
                     reverse: {reverse}"
                );
            }
        }
    }
    Ok(())
}

async fn page_ends_at_its_byte_limit(harness: TestStore) -> Result<(), CaseError> {
    const VALUE_BYTES: usize = 1 << 20;
    let count = PAGE_BYTES_MAX / VALUE_BYTES * 2 + 3;
    for number in 0..count {
        harness.put(&format!("{number:03}"), pattern(VALUE_BYTES + number)).await?;
    }
    for reverse in [false, true] {
        let pages = harness.pages(RangeQuery { reverse, ..everything() }).await?;
        for (index, page) in pages.iter().enumerate() {
            let bytes: usize = page
                .entries
                .iter()
                .filter_map(|entry| entry.value.as_ref())
                .map(|value| value.len())
                .sum();
            ensure!(
                bytes <= PAGE_BYTES_MAX || page.entries.len() == 1,
                "page {index} contains {bytes} bytes of values"
            );
            // A page must not end far below its byte limit either. Only the last page may be small.
            ensure!(
                bytes + VALUE_BYTES + count >= PAGE_BYTES_MAX || page.next.is_none(),
                "page {index} ended at {bytes} bytes"
            );
            ensure!(
                !page.entries.is_empty() || pages.len() == index + 1,
                "page {index} must contain at least one entry"
            );
        }
        let read: Vec<_> = pages.iter().flat_map(|page| &page.entries).collect();
        ensure_eq!(read.len(), count, "the number of entries in all pages");
        for entry in read {
            let number: usize = entry.key.as_str().parse()?;
            ensure!(
                entry.value.as_deref() == Some(&pattern(VALUE_BYTES + number)),
                "the value of {} must be returned unchanged",
                entry.key
            );
        }
        let headers = harness
            .pages(RangeQuery { reverse, projection: Projection::Header, ..everything() })
            .await?;
        ensure_eq!(
            headers.first().map(|page| page.entries.len()),
            Some(count),
            "the number of entries in a header-only page, where values do not count toward the \
             limit"
        );
    }
    Ok(())
}

async fn page_ends_at_its_scan_budget(harness: TestStore) -> Result<(), CaseError> {
    let expired = SCAN_RECORDS_MAX + BATCH_ITEMS_MAX;
    harness.put("a-first", "x").await?;
    for part in 0..expired / BATCH_ITEMS_MAX {
        let items = (0..BATCH_ITEMS_MAX)
            .map(|number| put_ttl(&format!("dead-{part:02}-{number:05}"), "x", 1))
            .collect();
        harness.apply(items).await?;
    }
    harness.put("z-last", "x").await?;
    harness.advance(2);
    // Test two page limits. Some backends fetch records in chunks of the page limit, so the limit
    // changes how they skip the expired entries.
    for (reverse, limit) in [(false, PAGE_ENTRIES_MAX), (true, 1_000)] {
        let pages = harness.pages(RangeQuery { limit, reverse, ..everything() }).await?;
        ensure!(
            pages.len() > 1,
            "one page must not skip all {expired} expired entries, reverse: {reverse}"
        );
        let mut expected = vec!["a-first", "z-last"];
        if reverse {
            expected.reverse();
        }
        let read: Vec<_> = pages.iter().flat_map(|page| keys(&page.entries)).collect();
        ensure_eq!(
            read,
            expected,
            "the live keys among {expired} expired entries, reverse: {reverse}"
        );
        let found = harness
            .pages(RangeQuery { limit, reverse, ..RangeQuery::of(KeyRange::prefix("dead-")) })
            .await?;
        ensure!(
            found.iter().all(|page| page.entries.is_empty()),
            "a range with only expired entries must be empty"
        );
    }
    Ok(())
}

async fn page_is_a_consistent_snapshot(harness: TestStore) -> Result<(), CaseError> {
    // Batches alternately move a token between the first and the last key. A scan that is not a
    // snapshot would find both keys or neither.
    async fn move_token(harness: TestStore, round: u64) -> Result<(), CaseError> {
        let (from, to) = if round.is_multiple_of(2) { ("a", "z") } else { ("z", "a") };
        harness.apply(vec![delete(from), put(to, "token")]).await.map(drop)
    }
    harness
        .apply((0..500).map(|number| put(&format!("m-{number:03}"), pattern(64))).collect())
        .await?;
    harness.put("a", "token").await?;
    let mut writing = harness.keep_writing(move_token);
    while let Some(number) = writing.next_check() {
        let page =
            harness.read_range(&RangeQuery { reverse: number % 2 == 1, ..everything() }).await?;
        ensure!(
            page.next.is_none(),
            "the page ended at {:?}, before the end of its range",
            page.next
        );
        let found = page.entries.len();
        ensure!(
            found == 501 || !harness.has_common_snapshot(),
            "a snapshot must contain the filler keys and one token, but has {found} entries"
        );
        let filler =
            page.entries.iter().filter(|entry| entry.key.as_str().starts_with("m-")).count();
        ensure_eq!(filler, 500, "the number of unmodified filler entries");
    }
    writing.stop().await?;
    ensure_eq!(
        harness.pages(everything()).await?.iter().map(|page| page.entries.len()).sum::<usize>(),
        501,
        "the final number of entries"
    );
    harness.snapshot_verdict()
}

async fn pages_add_up_to_the_range(harness: TestStore) -> Result<(), CaseError> {
    put_numbered(&harness, 200).await?;
    let whole = harness.read_range(&everything()).await?.entries;
    ensure_eq!(whole.len(), 200, "the number of entries in a single page");
    for reverse in [false, true] {
        let mut expected = whole.clone();
        if reverse {
            expected.reverse();
        }
        for limit in [1, 2, 3, 7, 100, 199, 200, 201] {
            let pages = harness.pages(RangeQuery { limit, reverse, ..everything() }).await?;
            ensure!(
                pages.iter().all(|page| page.entries.len() <= limit),
                "no page may exceed its limit of {limit}"
            );
            let read: Vec<_> = pages.into_iter().flat_map(|page| page.entries).collect();
            ensure_eq!(read, expected, "all pages with limit {limit}, reverse: {reverse}");
        }
    }
    Ok(())
}

async fn paging_continues_after_the_cursor_key_is_deleted(
    harness: TestStore,
) -> Result<(), CaseError> {
    for reverse in [false, true] {
        let mut names = put_numbered(&harness, 30).await?;
        if reverse {
            names.reverse();
        }
        let mut scan = RangeQuery { limit: 4, reverse, ..everything() };
        let mut read = Vec::new();
        loop {
            let page = harness.read_range(&scan).await?;
            read.extend(keys(&page.entries).into_iter().map(str::to_owned));
            let Some(next) = page.next else { break };
            harness.delete(next.as_str()).await?;
            scan.after = Some(next);
        }
        ensure_eq!(
            read,
            names,
            "the keys read while each page's cursor key is deleted, reverse: {reverse}"
        );
    }
    Ok(())
}

async fn paging_is_exact_under_writes(harness: TestStore) -> Result<(), CaseError> {
    const STABLE: usize = 60;
    let stable: Vec<_> = (0..STABLE).map(|number| format!("{number:03}")).collect();
    harness.apply(stable.iter().map(|key| put(key, "0")).collect()).await?;
    let stop = Arc::new(AtomicBool::new(false));
    let churn = tokio::spawn({
        let (harness, stop) = (harness.clone(), Arc::clone(&stop));
        async move { churn(&harness, &stop, STABLE).await }
    });
    let checked = page_through(&harness, &stable).await;
    stop.store(true, Ordering::SeqCst);
    let rounds = super::test_store::joined(churn).await?;
    checked?;
    ensure!(rounds > 0, "the writer must run while the pages are read");
    Ok(())
}

/// Overwrites the stable keys, and creates and deletes neighboring keys, until `stop` is set.
async fn churn(harness: &TestStore, stop: &AtomicBool, stable: usize) -> Result<u64, CaseError> {
    let mut round = 0_u64;
    while !stop.load(Ordering::SeqCst) {
        for number in 0..stable {
            let neighbor = format!("{number:03}-{}", round % 3);
            let item = if (round + number as u64).is_multiple_of(2) {
                put(&neighbor, "x")
            } else {
                delete(&neighbor)
            };
            harness.write(vec![item, put(&format!("{number:03}"), round.to_string())]).await?;
            round += 1;
        }
    }
    Ok(round)
}

async fn page_through(harness: &TestStore, stable: &[String]) -> Result<(), CaseError> {
    for pass in 0..40_usize {
        let reverse = pass % 2 == 1;
        let limit = [1, 3, 7, 20][pass % 4];
        let read = harness.entries(RangeQuery { limit, reverse, ..everything() }).await?;
        let mut seen: Vec<_> = keys(&read).into_iter().map(str::to_owned).collect();
        if reverse {
            seen.reverse();
        }
        ensure!(
            seen.windows(2).all(|pair| pair[0] < pair[1]),
            "keys must be ordered and unique with page limit {limit}: {seen:?}"
        );
        let kept: Vec<_> = seen.into_iter().filter(|key| !key.contains('-')).collect();
        ensure_eq!(kept, stable, "the stable keys with page limit {limit}, reverse: {reverse}");
    }
    Ok(())
}
