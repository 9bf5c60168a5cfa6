//! Tests that a restore to any point in time matches the acknowledged writes, despite object store
//! failures.

use std::time::Duration;

use bytes::Bytes;
use kvstore_storage::Clock as _;
use kvstore_testkit::until;
use kvstore_types::{Item, Key, Mutation, Timestamp, WriteBatch, limits::TRANSACTION_ITEMS_MAX};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::index::sample};

use crate::{
    harness::{ArchiveHarness, ArchivedNode, DAY, DEADLINE, EntriesByKey, run_check, write},
    storage::RequestBehavior,
};

/// Writes random batches concurrently, so that commit groups contain several batches, and applies
/// the batches to a model.
async fn write_batches(node: &ArchivedNode, random: &mut StdRng, model: &mut EntriesByKey) {
    let mut batch = || {
        let count = random.random_range(1..5);
        let change = |key: usize| {
            let length = if random.random_ratio(1, 10) { 5_000 } else { 20 };
            (
                format!("key-{key}"),
                random.random_ratio(4, 5).then(|| Bytes::from(vec![random.random::<u8>(); length])),
            )
        };
        sample(&mut StdRng::seed_from_u64(count as u64 + model.len() as u64), 30, count)
            .into_iter()
            .map(change)
            .collect::<Vec<_>>()
    };
    let batches = [batch(), batch(), batch()];
    let revisions =
        futures_util::future::join_all(batches.iter().map(|changes| write(&*node.store, changes)))
            .await;
    let mut applied: Vec<_> =
        revisions.into_iter().zip(batches).filter(|(revision, _)| *revision > 0).collect();
    applied.sort_by_key(|(revision, _)| *revision);
    for (revision, changes) in applied {
        for (key, value) in changes {
            match value {
                Some(value) => model.insert(key, (revision, value)),
                None => model.remove(&key),
            };
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_to_random_points_in_time_match_the_model() {
    let (harness, mut random, mut model) =
        (ArchiveHarness::new(), StdRng::seed_from_u64(42), EntriesByKey::new());
    let mut journal: Vec<(Timestamp, EntriesByKey)> =
        vec![(harness.clock.now(), EntriesByKey::new())];
    // Simulate three days, each with a restart and a snapshot.
    for _ in 0..3 {
        let node = harness.start("data").await;
        node.wait_until_archived().await;
        let snapshots = harness.storage.paths("/snapshots/").len();
        for _ in 0..60 {
            harness.clock.advance(Duration::from_millis(random.random_range(1..2_900_000)));
            write_batches(&node, &mut random, &mut model).await;
            // While the clock is frozen, each write's timestamp is one microsecond after the
            // previous one, so advance the clock past those timestamps.
            harness.clock.advance(Duration::from_millis(1));
            journal.push((harness.clock.now(), model.clone()));
        }
        harness.clock.advance(DAY / 4);
        until("a snapshot", async || harness.storage.paths("/snapshots/").len() > snapshots).await;
        assert!(node.stop(DEADLINE).await);
    }
    let (first, last) = (journal[0].0.whole_seconds(), harness.clock.now().whole_seconds());
    let seconds: Vec<_> = (0..200)
        .map(|_| Timestamp::from_micros(random.random_range(first..=last) * 1_000_000))
        .collect();
    let compare = async |seconds: &[Timestamp]| {
        for second in seconds {
            let expected = &journal
                .iter()
                .rfind(|(time, _)| time <= second)
                .expect("the time is after the first journal entry")
                .1;
            assert_eq!(
                &harness.restored_at(*second).await.expect("restorable"),
                expected,
                "{second:?}"
            );
        }
    };
    // Restore in parallel threads, because a restore blocks its thread and mostly waits for syncs.
    let runtime = tokio::runtime::Handle::current();
    std::thread::scope(|scope| {
        seconds
            .chunks(50)
            .for_each(|seconds| drop(scope.spawn(|| runtime.block_on(compare(seconds)))))
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn random_upload_failures_lose_no_writes() {
    let (harness, mut random, mut model) =
        (ArchiveHarness::new(), StdRng::seed_from_u64(1), EntriesByKey::new());
    let node = harness.start("data").await;
    let mut failure_rng = StdRng::seed_from_u64(2);
    harness.storage.set_policy(move |operation, _| {
        match failure_rng.random_range(0..if operation == "put" { 4 } else { 12 }) {
            0 => RequestBehavior::Rejected,
            1 => RequestBehavior::ResponseLost,
            _ => RequestBehavior::Served,
        }
    });
    for round in 0..40 {
        write_batches(&node, &mut random, &mut model).await;
        if round % 2 == 0 {
            node.wait_until_archived().await;
        }
    }
    assert!(node.stop(DEADLINE).await);
    harness.storage.set_behavior(RequestBehavior::Served);
    assert_eq!(harness.restored().await, model);
    let report = run_check(&harness.storage).await;
    assert!(report.findings.is_empty() && report.notes.is_empty(), "{report:?}");
}

/// The restored store's own snapshot never completes in this test, which simulates the slow
/// snapshot of a large store.
#[tokio::test(flavor = "multi_thread")]
async fn repeatedly_restored_store_is_archived_without_a_new_snapshot() {
    let harness = ArchiveHarness::new();
    let mut node = harness.start("0").await;
    node.wait_until_archived().await;
    harness.storage.set_policy(|operation, path| {
        if operation != "get" && path.contains("/snapshots/") {
            RequestBehavior::Stalled
        } else {
            RequestBehavior::Served
        }
    });
    for machine in ["1", "2", "3", "4"] {
        node.put(&format!("before {machine}"), "v").await;
        node.wait_until_archived().await;
        let last = node.state().await;
        drop(node);
        harness.restore_into(&harness.storage, machine, None).await.expect("restorable");
        node = harness.start(machine).await;
        assert_eq!(node.state().await, last, "at machine {machine}");
    }
    let report = run_check(&harness.storage).await;
    assert!(report.findings.is_empty() && report.ranges.len() == 1, "{report:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_write_causes_one_put_and_an_idle_store_uploads_nothing() {
    let harness = ArchiveHarness::new();
    let node = harness.start("data").await;
    node.wait_until_archived().await;
    assert!(node.stop(DEADLINE).await);
    let node = harness.start("data").await;
    node.wait_until_archived().await;
    harness.storage.take_requests();
    for value in ["1", "2", "3"] {
        harness.clock.advance(Duration::from_secs(3_600));
        node.put("k", value).await;
        node.wait_until_archived().await;
    }
    harness.clock.advance(Duration::from_secs(3_600));
    // Wait for many polling intervals. On a slow machine, this wait may be too short to expose a
    // bug, but it never causes a false failure.
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(node.stop(DEADLINE).await);
    let mut requests = harness.storage.take_requests();
    requests.retain(|(operation, _)| !["get", "list"].contains(operation));
    assert!(
        requests.len() == 3
            && requests
                .iter()
                .all(|(operation, path)| *operation == "put" && path.contains("/log/")),
        "{requests:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn largest_transaction_is_archived_and_restored() {
    let harness = ArchiveHarness::new();
    let node = harness.start("store").await;
    node.put("first", "v").await;
    until("a snapshot exists", async || node.health().last_snapshot_at.is_some()).await;
    let item = |number: usize| Item {
        key: Key::new(&format!("k{number}")).expect("a key"),
        mutation: Mutation::Put { value: "v".into(), ttl: None },
        condition: None,
    };
    let batch = WriteBatch::last_of_each((0..TRANSACTION_ITEMS_MAX).map(item).collect());
    node.store.write(batch.expect("a batch").into()).await.expect("written");
    assert!(node.stop(DEADLINE).await);
    assert_eq!(harness.restored().await.len(), TRANSACTION_ITEMS_MAX + 1);
}
