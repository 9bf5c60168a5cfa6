//! Cases of C30: who reads the changes alone knows what the store holds. A store that keeps no changes says so, and its cases are skipped.

use std::{collections::BTreeMap, time::Duration};

use kvstore_types::{ChangeEvent, Entry, FeedCursor, FeedPage, FeedQuery, Key, Projection};

use super::{
    Stop,
    check::{cases, ensure, ensure_eq},
    test_store::{TestStore, delete, pattern, put, put_ttl},
};
use kvstore_storage::StoreError;

cases! {
    changes_rebuild_the_store_over_restarts_and_a_crash: ["C30"],
    pages_of_changes_end_between_batches_and_move_on_where_nothing_matches: ["C30"],
    an_expiry_is_told_also_where_the_key_was_written_again: ["C30", "C4"],
    changes_that_are_waited_for_come: ["C30"],
}

fn now(bed: &TestStore) -> Result<FeedCursor, Stop> {
    match bed.store.changes_end() {
        Err(StoreError::NotSupported(_)) => Err(Stop::Skipped("the store keeps no changes")),
        end => Ok(end?),
    }
}

fn after(after: FeedCursor) -> FeedQuery {
    FeedQuery { after, prefix: "".into(), limit: 1_000, projection: Projection::Full }
}

async fn read(bed: &TestStore, query: FeedQuery) -> Result<FeedPage, Stop> {
    Ok(bed.store.read_changes(query, Duration::ZERO).await?.value)
}

/// Applies events to what a reader has rebuilt.
fn follow(rebuilt: &mut BTreeMap<Key, Entry>, events: Vec<ChangeEvent>) -> Result<(), Stop> {
    for event in events {
        match event {
            ChangeEvent::Put(entry) => drop(rebuilt.insert(entry.key.clone(), entry)),
            ChangeEvent::Deleted { key, .. } => ensure!(
                rebuilt.remove(&key).is_some(),
                "{key} was deleted, and had not been told of"
            ),
            ChangeEvent::Expired { key, revision } => {
                let expired = rebuilt.remove(&key).map(|entry| entry.header.revision);
                ensure_eq!(expired, Some(revision), "the revision of {key}, which has expired");
            }
        }
    }
    Ok(())
}

async fn changes_rebuild_the_store_over_restarts_and_a_crash(
    mut bed: TestStore,
) -> Result<(), Stop> {
    let (mut place, mut rebuilt) = (now(&bed)?, BTreeMap::new());
    for round in 0..60_usize {
        let key = |number: usize| format!("k{:02}", (round * 7 + number) % 23);
        let large = pattern(if round % 10 == 3 { 300_000 } else { 50 });
        bed.apply(vec![
            put(&key(0), large),
            put(&key(1), format!("{round}")),
            put_ttl(&key(2), "mortal", 5),
        ])
        .await?;
        bed.write(vec![delete(&key(0)), delete("absent")]).await?;
        if round % 20 == 7 {
            bed = bed.reopen().await?;
        }
        bed.advance(1);
        // Few at a time, and not all of them.
        let page = read(&bed, FeedQuery { limit: 2, ..after(place) }).await?;
        ensure!(page.next != place, "round {round}: nothing was read");
        place = page.next;
        follow(&mut rebuilt, page.events)?;
    }
    bed = bed.crash().await?;
    bed.advance(10);
    while place != now(&bed)? {
        let page = read(&bed, after(place)).await?;
        place = page.next;
        follow(&mut rebuilt, page.events)?;
    }
    // What has expired may not be removed yet.
    rebuilt.retain(|_, entry| entry.header.expires_at.is_none_or(|end| end > bed.now()));
    let stored = bed.contents().await?;
    ensure!(stored.len() > 5, "only {} entries are left", stored.len());
    ensure_eq!(rebuilt.into_values().collect::<Vec<_>>(), stored, "what was rebuilt");
    Ok(())
}

async fn pages_of_changes_end_between_batches_and_move_on_where_nothing_matches(
    bed: TestStore,
) -> Result<(), Stop> {
    let begin = now(&bed)?;
    for batch in 0..3 {
        bed.apply((0..4).map(|item| put(&format!("{batch}/{item}"), "v")).collect()).await?;
    }
    let mut place = begin;
    for batch in 0..3 {
        let page = read(&bed, FeedQuery { limit: 1, ..after(place) }).await?;
        let key = |event: &ChangeEvent| {
            if let ChangeEvent::Put(entry) = event { entry.key.to_string() } else { String::new() }
        };
        let expected: Vec<_> = (0..4).map(|item| format!("{batch}/{item}")).collect();
        ensure_eq!(
            page.events.iter().map(key).collect::<Vec<_>>(),
            expected,
            "a page of batch {batch}"
        );
        place = page.next;
    }
    let one = read(
        &bed,
        FeedQuery { prefix: "1/".into(), projection: Projection::Header, ..after(begin) },
    )
    .await?;
    let is_header =
        |event: &ChangeEvent| matches!(event, ChangeEvent::Put(entry) if entry.value.is_none());
    ensure!(
        one.events.len() == 4 && one.events.iter().all(is_header),
        "headers of one prefix: {:?}",
        one.events
    );
    let none = read(&bed, FeedQuery { prefix: "none".into(), ..after(begin) }).await?;
    ensure_eq!((none.events, none.next), (Vec::new(), place), "where nothing matches");
    Ok(())
}

async fn an_expiry_is_told_also_where_the_key_was_written_again(
    bed: TestStore,
) -> Result<(), Stop> {
    let begin = now(&bed)?;
    bed.apply(vec![put_ttl("lease", "first", 1)]).await?;
    bed.advance(2);
    ensure_eq!(bed.value("lease").await?, None, "the expired entry");
    bed.put("lease", "second").await?;
    let kinds = read(&bed, after(begin)).await?.events.into_iter().map(|event| match event {
        ChangeEvent::Put(_) => "put",
        ChangeEvent::Deleted { .. } => "delete",
        ChangeEvent::Expired { .. } => "expire",
    });
    ensure_eq!(kinds.collect::<Vec<_>>(), ["put", "expire", "put"], "what became of the key");
    Ok(())
}

async fn changes_that_are_waited_for_come(bed: TestStore) -> Result<(), Stop> {
    const LONG: Duration = Duration::from_secs(3_600);
    let query = FeedQuery { prefix: "wanted".into(), ..after(now(&bed)?) };
    let wait = |query: FeedQuery, wait| {
        let store = std::sync::Arc::clone(&bed.store);
        tokio::spawn(async move { store.read_changes(query, wait).await.map(|page| page.value) })
    };
    let waits = wait(query.clone(), LONG);
    for number in 0..50 {
        bed.put(&format!("other-{number}"), "v").await?;
    }
    ensure!(!waits.is_finished(), "it was answered with what it did not ask for");
    bed.put("wanted", "v").await?;
    let page = waits.await??;
    ensure_eq!(page.events.len(), 1, "changes");
    // Who gives up knows up to where there was nothing.
    bed.put("other", "v").await?;
    let none =
        wait(FeedQuery { after: page.next, ..query.clone() }, Duration::from_millis(20)).await??;
    ensure_eq!((none.events, none.next), (Vec::new(), now(&bed)?), "after the wait");
    // A shutdown waits for nobody.
    let waits = wait(FeedQuery { after: none.next, ..query }, LONG);
    bed.store.shutdown().await?;
    ensure_eq!(waits.await??.events, Vec::new(), "at a shutdown");
    Ok(())
}
