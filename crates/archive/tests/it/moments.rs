//! A restore equals the journal of what was acknowledged, at any second, whatever the storage did meanwhile.

use std::time::Duration;

use bytes::Bytes;
use kvstore_storage::Clock as _;
use kvstore_types::Timestamp;
use rand::{Rng as _, SeedableRng as _, rngs::StdRng, seq::index::sample};

use crate::{
    rig::{DAY, DEADLINE, Node, Rig, State, checked, until, write},
    storage::Fate,
};

/// Writes random batches from several clients at once, so that groups have more than one, and applies them to a model.
async fn write_batches(node: &Node, random: &mut StdRng, model: &mut State) {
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
async fn two_hundred_random_seconds_restore_to_the_state_of_that_second() {
    let (rig, mut random, mut model) = (Rig::new(), StdRng::seed_from_u64(42), State::new());
    let mut journal: Vec<(Timestamp, State)> = vec![(rig.clock.now(), State::new())];
    // Three days, with a restart and a snapshot in each.
    for _ in 0..3 {
        let node = rig.start("data").await;
        node.caught_up().await;
        let snapshots = rig.storage.paths("/snapshots/").len();
        for _ in 0..60 {
            rig.clock.advance(Duration::from_millis(random.random_range(1..2_900_000)));
            write_batches(&node, &mut random, &mut model).await;
            // Each write at a frozen clock is stamped a microsecond later than the last.
            rig.clock.advance(Duration::from_millis(1));
            journal.push((rig.clock.now(), model.clone()));
        }
        rig.clock.advance(DAY / 4);
        until("a snapshot", || rig.storage.paths("/snapshots/").len() > snapshots).await;
        assert!(node.stop(DEADLINE).await);
    }
    let (first, last) = (journal[0].0.whole_seconds(), rig.clock.now().whole_seconds());
    let seconds: Vec<_> = (0..200)
        .map(|_| Timestamp::from_micros(random.random_range(first..=last) * 1_000_000))
        .collect();
    let compare = async |seconds: &[Timestamp]| {
        for second in seconds {
            let expected =
                &journal.iter().rfind(|(time, _)| time <= second).expect("after the first").1;
            assert_eq!(
                &rig.restored_at(*second).await.expect("restorable"),
                expected,
                "{second:?}"
            );
        }
    };
    // A restore mostly waits for syncs, and blocks its thread.
    let runtime = tokio::runtime::Handle::current();
    std::thread::scope(|scope| {
        seconds
            .chunks(50)
            .for_each(|seconds| drop(scope.spawn(|| runtime.block_on(compare(seconds)))))
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn uploads_that_fail_by_chance_lose_nothing() {
    let (rig, mut random, mut model) = (Rig::new(), StdRng::seed_from_u64(1), State::new());
    let node = rig.start("data").await;
    let mut chance = StdRng::seed_from_u64(2);
    rig.storage.decide(move |operation, _| {
        match chance.random_range(0..if operation == "put" { 4 } else { 12 }) {
            0 => Fate::Refused,
            1 => Fate::AnswerLost,
            _ => Fate::Served,
        }
    });
    for round in 0..40 {
        write_batches(&node, &mut random, &mut model).await;
        if round % 2 == 0 {
            node.caught_up().await;
        }
    }
    assert!(node.stop(DEADLINE).await);
    rig.storage.set(Fate::Served);
    assert_eq!(rig.restored().await, model);
    let report = checked(&rig.storage).await;
    assert!(report.findings.is_empty() && report.notes.is_empty(), "{report:?}");
}

/// The restored store's own snapshot never ends here, as that of a large store takes long.
#[tokio::test(flavor = "multi_thread")]
async fn a_restored_store_is_archived_at_once_three_times_over() {
    let rig = Rig::new();
    let mut node = rig.start("0").await;
    node.caught_up().await;
    rig.storage.decide(|operation, path| {
        if operation != "get" && path.contains("/snapshots/") {
            Fate::Stalled
        } else {
            Fate::Served
        }
    });
    for machine in ["1", "2", "3", "4"] {
        node.put(&format!("before {machine}"), "v").await;
        node.caught_up().await;
        let last = node.state().await;
        drop(node);
        rig.restore_into(&rig.storage, machine, None).await.expect("restorable");
        node = rig.start(machine).await;
        assert_eq!(node.state().await, last, "at machine {machine}");
    }
    let report = checked(&rig.storage).await;
    assert!(report.findings.is_empty() && report.spans.len() == 1, "{report:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_is_one_put_and_an_idle_store_uploads_nothing() {
    let rig = Rig::new();
    let node = rig.start("data").await;
    node.caught_up().await;
    assert!(node.stop(DEADLINE).await);
    let node = rig.start("data").await;
    node.caught_up().await;
    rig.storage.take_requests();
    for value in ["1", "2", "3"] {
        rig.clock.advance(Duration::from_secs(3_600));
        node.put("k", value).await;
        node.caught_up().await;
    }
    rig.clock.advance(Duration::from_secs(3_600));
    // Many of its ticks. A loaded machine can hide a fault by that, and fail no sound run.
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(node.stop(DEADLINE).await);
    let mut requests = rig.storage.take_requests();
    requests.retain(|(operation, _)| !["get", "list"].contains(operation));
    assert!(
        requests.len() == 3
            && requests
                .iter()
                .all(|(operation, path)| *operation == "put" && path.contains("/log/")),
        "{requests:?}"
    );
}
