//! Cases for C30: a reader can rebuild the store's contents from the change feed. These cases are
//! skipped for a store without a change feed.

use std::{collections::BTreeMap, time::Duration};

use kvstore_types::{
    ChangeEvent, Entry, FeedCursor, FeedPage, FeedQuery, Item, Key, Mutation, Projection,
};

use super::{
    CaseError,
    assertions::{cases, ensure, ensure_eq},
    test_store::{TestStore, delete, pattern, put, put_ttl},
};
use kvstore_storage::StoreError;

cases! {
    change_feed_rebuilds_the_store_across_restarts_and_a_crash: ["C30"],
    change_pages_keep_batches_intact_and_advance_without_matches: ["C30"],
    expiry_is_reported_even_if_the_key_is_rewritten: ["C30", "C4"],
    only_real_changes_are_reported: ["C30"],
    long_poll_returns_on_matching_change_timeout_or_shutdown: ["C30"],
}

async fn feed_end(harness: &TestStore) -> Result<FeedCursor, CaseError> {
    match harness.store.changes_end().await {
        Err(StoreError::NotSupported(_)) => Err(CaseError::Skipped("the store has no change feed")),
        end => Ok(end?),
    }
}

fn start_after(start_after: FeedCursor) -> FeedQuery {
    FeedQuery { after: start_after, prefix: "".into(), limit: 1_000, projection: Projection::Full }
}

async fn read(harness: &TestStore, query: FeedQuery) -> Result<FeedPage, CaseError> {
    Ok(harness.store.read_changes(query, Duration::ZERO).await?.value)
}

/// Applies change events to the reader's rebuilt contents.
fn apply_events(
    rebuilt: &mut BTreeMap<Key, Entry>,
    events: Vec<ChangeEvent>,
) -> Result<(), CaseError> {
    for event in events {
        match event {
            ChangeEvent::Put(entry) => drop(rebuilt.insert(entry.key.clone(), entry)),
            ChangeEvent::Deleted { key, .. } => ensure!(
                rebuilt.remove(&key).is_some(),
                "{key} was deleted without an earlier put event"
            ),
            ChangeEvent::Expired { key, revision } => {
                let expired = rebuilt.remove(&key).map(|entry| entry.header.revision);
                ensure_eq!(expired, Some(revision), "the revision of the expired key {key}");
            }
        }
    }
    Ok(())
}

async fn change_feed_rebuilds_the_store_across_restarts_and_a_crash(
    mut harness: TestStore,
) -> Result<(), CaseError> {
    let (mut cursor, mut rebuilt) = (feed_end(&harness).await?, BTreeMap::new());
    for round in 0..60_usize {
        let key = |number: usize| format!("k{:02}", (round * 7 + number) % 23);
        let large = pattern(if round % 10 == 3 { 300_000 } else { 50 });
        harness
            .apply(vec![
                put(&key(0), large),
                put(&key(1), format!("{round}")),
                put_ttl(&key(2), "mortal", 5),
            ])
            .await?;
        harness.write(vec![delete(&key(0)), delete("absent")]).await?;
        if round % 20 == 7 {
            harness = harness.reopen().await?;
        }
        harness.advance(1);
        // Read only a few changes at a time, so that the reader stays behind.
        let page = read(&harness, FeedQuery { limit: 2, ..start_after(cursor) }).await?;
        ensure!(page.next != cursor, "round {round}: nothing was read");
        cursor = page.next;
        apply_events(&mut rebuilt, page.events)?;
    }
    harness = harness.crash().await?;
    harness.advance(10);
    while cursor != feed_end(&harness).await? {
        let page = read(&harness, start_after(cursor)).await?;
        cursor = page.next;
        apply_events(&mut rebuilt, page.events)?;
    }
    // Expired entries may not have been reclaimed yet.
    rebuilt.retain(|_, entry| entry.header.expires_at.is_none_or(|end| end > harness.now()));
    let stored = harness.contents().await?;
    ensure!(stored.len() > 5, "only {} entries are left", stored.len());
    ensure_eq!(rebuilt.into_values().collect::<Vec<_>>(), stored, "the rebuilt contents");
    Ok(())
}

async fn change_pages_keep_batches_intact_and_advance_without_matches(
    harness: TestStore,
) -> Result<(), CaseError> {
    let start = feed_end(&harness).await?;
    for batch in 0..3 {
        harness.apply((0..4).map(|item| put(&format!("{batch}/{item}"), "v")).collect()).await?;
    }
    let mut cursor = start;
    for batch in 0..3 {
        let page = read(&harness, FeedQuery { limit: 1, ..start_after(cursor) }).await?;
        let key = |event: &ChangeEvent| {
            if let ChangeEvent::Put(entry) = event { entry.key.to_string() } else { String::new() }
        };
        let expected: Vec<_> = (0..4).map(|item| format!("{batch}/{item}")).collect();
        ensure_eq!(
            page.events.iter().map(key).collect::<Vec<_>>(),
            expected,
            "the page for batch {batch}"
        );
        cursor = page.next;
    }
    let one = read(
        &harness,
        FeedQuery { prefix: "1/".into(), projection: Projection::Header, ..start_after(start) },
    )
    .await?;
    let is_header =
        |event: &ChangeEvent| matches!(event, ChangeEvent::Put(entry) if entry.value.is_none());
    ensure!(
        one.events.len() == 4 && one.events.iter().all(is_header),
        "expected only the headers under one prefix: {:?}",
        one.events
    );
    let none = read(&harness, FeedQuery { prefix: "none".into(), ..start_after(start) }).await?;
    ensure_eq!(
        (none.events, none.next),
        (Vec::new(), cursor),
        "the page for a prefix that matches nothing"
    );
    Ok(())
}

async fn expiry_is_reported_even_if_the_key_is_rewritten(
    harness: TestStore,
) -> Result<(), CaseError> {
    let start = feed_end(&harness).await?;
    harness.apply(vec![put_ttl("lease", "first", 1)]).await?;
    harness.advance(2);
    ensure_eq!(harness.value("lease").await?, None, "the expired entry");
    harness.put("lease", "second").await?;
    let kinds =
        read(&harness, start_after(start)).await?.events.into_iter().map(|event| match event {
            ChangeEvent::Put(_) => "put",
            ChangeEvent::Deleted { .. } => "delete",
            ChangeEvent::Expired { .. } => "expire",
        });
    ensure_eq!(kinds.collect::<Vec<_>>(), ["put", "expire", "put"], "the events for the key");
    Ok(())
}

async fn only_real_changes_are_reported(harness: TestStore) -> Result<(), CaseError> {
    let start = feed_end(&harness).await?;
    let check = |name: &str| Item { mutation: Mutation::Check, ..delete(name) };
    let expiring = ["checked", "deleted", "read", "rewritten"];
    harness.apply(expiring.map(|name| put_ttl(name, "v", 5)).into()).await?;
    harness.apply(vec![put("old", "v"), check("checked"), check("missing")]).await?;
    harness.apply(vec![delete("old"), put("new", "v"), delete("missing")]).await?;
    harness.apply(vec![put("old", "again"), check("new"), check("missing")]).await?;
    harness.apply(vec![put_ttl("rewritten", "v", 5), delete("new")]).await?;
    harness.advance(10);
    ensure_eq!(harness.value("read").await?, None, "the expired entry");
    harness.apply(vec![check("checked"), delete("deleted"), check("new"), put("old", "3")]).await?;
    harness.apply(expiring.map(|name| put(name, "v")).into()).await?;

    let mut histories = BTreeMap::<String, String>::new();
    for event in read(&harness, start_after(start)).await?.events {
        histories.entry(event.key().to_string()).or_default().push(match event {
            ChangeEvent::Put(_) => 'p',
            ChangeEvent::Deleted { .. } => 'd',
            ChangeEvent::Expired { .. } => 'e',
        });
    }
    let histories: Vec<_> = histories.iter().map(|(key, kinds)| format!("{key} {kinds}")).collect();
    ensure_eq!(
        histories,
        ["checked pep", "deleted pep", "new pd", "old pdpp", "read pep", "rewritten ppep"],
        "the puts, deletes and expiries of each key"
    );
    Ok(())
}

async fn long_poll_returns_on_matching_change_timeout_or_shutdown(
    harness: TestStore,
) -> Result<(), CaseError> {
    const LONG: Duration = Duration::from_secs(3_600);
    let query = FeedQuery { prefix: "wanted".into(), ..start_after(feed_end(&harness).await?) };
    let wait = |query: FeedQuery, wait| {
        let store = std::sync::Arc::clone(&harness.store);
        tokio::spawn(async move { store.read_changes(query, wait).await.map(|page| page.value) })
    };
    let long_poll = wait(query.clone(), LONG);
    for number in 0..50 {
        harness.put(&format!("other-{number}"), "v").await?;
    }
    ensure!(!long_poll.is_finished(), "the long poll returned for changes outside its prefix");
    harness.put("wanted", "v").await?;
    let page = long_poll.await??;
    ensure_eq!(page.events.len(), 1, "changes");
    // A long poll that times out still advances the cursor past the changes that did not match.
    harness.put("other", "v").await?;
    let short_poll =
        || wait(FeedQuery { after: page.next, ..query.clone() }, Duration::from_millis(20));
    let mut none = short_poll().await??;
    // A store whose database is slow may not find the change within such a short poll.
    for _ in 0..10 {
        if none.next == page.next {
            none = short_poll().await??;
        }
    }
    ensure_eq!(
        (none.events, none.next),
        (Vec::new(), feed_end(&harness).await?),
        "the page after the timeout"
    );
    // Shutdown does not wait for long polls.
    let long_poll = wait(FeedQuery { after: none.next, ..query }, LONG);
    harness.store.shutdown().await?;
    ensure_eq!(long_poll.await??.events, Vec::new(), "the events returned at shutdown");
    Ok(())
}
