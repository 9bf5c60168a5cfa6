//! Tests for the requests and large commits that a follower forwards to the leader.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use kvstore_storage::{ForwardTopic, ForwardedRequest, Store, StoreError};
use kvstore_testkit::until;
use kvstore_types::{
    Condition, Consistency, FeedQuery, Item, Key, Mutation, Projection, Receipt, WriteBatch,
    limits::TRANSACTION_ITEMS_MAX,
};
use tokio::{sync::mpsc, task::JoinHandle};

use crate::{cluster::put, cluster_harness::ClusterHarness};

const TOPIC: ForwardTopic = ForwardTopic::RedisCommands;

type ForwardResult = Result<Option<Bytes>, StoreError>;

/// A cluster in which the test receives the forwarded requests of all nodes.
struct ForwardingCluster {
    harness: ClusterHarness,
    requests: mpsc::Receiver<(usize, ForwardedRequest)>,
    attempts: u64,
}

/// A request that has arrived at the leader.
struct PendingForward {
    leader: usize,
    follower: usize,
    request: ForwardedRequest,
    result: JoinHandle<ForwardResult>,
}

impl ForwardingCluster {
    async fn start() -> Self {
        let harness = ClusterHarness::with_three_nodes().await;
        let (sender, requests) = mpsc::channel(8);
        for node in 0..3 {
            let (sender, mut queue) =
                (sender.clone(), harness.member(node).forwarded_requests(TOPIC));
            tokio::spawn(async move {
                while let Some(request) = queue.recv().await {
                    drop(sender.send((node, request)).await);
                }
            });
        }
        Self { harness, requests, attempts: 0 }
    }

    /// Forwards a request from a follower, and tries again if an election interferes.
    async fn deliver(&mut self, body: &Bytes) -> PendingForward {
        let mut pending = None;
        until("a request reaches the leader", async || {
            let follower = (self.harness.leader().await + 1) % 3;
            // The request of a failed attempt can arrive late, so each attempt has its own body.
            self.attempts += 1;
            let numbered = Bytes::from([&body[..], &self.attempts.to_le_bytes()[..]].concat());
            let (store, sent) = (Arc::clone(self.harness.node(follower)), numbered.clone());
            let mut result = tokio::spawn(async move {
                store.cluster().expect("a cluster").forward(TOPIC, sent, &|| false).await
            });
            let (leader, request) = loop {
                let (node, request) = tokio::select! {
                    _ = &mut result => return false,
                    Some(received) = self.requests.recv() => received,
                };
                if request.body == numbered {
                    break (node, request);
                }
            };
            pending = Some(PendingForward { leader, follower, request, result });
            true
        })
        .await;
        pending.expect("a request")
    }
}

impl PendingForward {
    async fn respond(self, response: Option<Bytes>) -> ForwardResult {
        drop(self.request.response.send(response));
        self.result.await.expect("no panic")
    }
}

/// Each step is repeated until it succeeds, because peer connections time out if the machine that
/// runs the test stalls.
#[tokio::test(flavor = "multi_thread")]
async fn forwarded_requests_report_their_outcome_and_do_not_wait_for_each_other() {
    let mut cluster = ForwardingCluster::start().await;
    let (small, large) = (Bytes::from("small"), Bytes::from(vec![7; 4 << 20]));
    until("a request overtakes an earlier one", async || {
        let slow = cluster.deliver(&small).await;
        let fast = cluster.deliver(&large).await;
        fast.respond(Some(Bytes::new())).await.is_ok_and(|reply| reply == Some(Bytes::new()))
            && slow
                .respond(Some(large.clone()))
                .await
                .is_ok_and(|reply| reply == Some(large.clone()))
    })
    .await;
    until("the follower has applied the write when it returns the response", async || {
        let pending = cluster.deliver(&small).await;
        let (leader, follower) = (pending.leader, pending.follower);
        cluster.harness.write(leader, "k", "v").await;
        let revision = cluster.harness.node(leader).applied_revision();
        pending.respond(Some(small.clone())).await.is_ok()
            && cluster.harness.node(follower).applied_revision() >= revision
    })
    .await;
    until("the leader declines a request", async || {
        matches!(cluster.deliver(&small).await.respond(None).await, Ok(None))
    })
    .await;
}

fn batch_for(request: &ForwardedRequest, batch: &WriteBatch, receipt: Receipt) -> Arc<WriteBatch> {
    Arc::new(batch.clone().with_receipts(vec![(request.id.expect("an ID"), receipt)]))
}

#[tokio::test(flavor = "multi_thread")]
async fn committed_request_gets_its_response_from_the_log_and_is_not_repeated() {
    let mut cluster = ForwardingCluster::start().await;
    // A push and a pop that cancel out leave such a delete of a missing key.
    let without_effect = |condition| {
        let key = Key::new("missing").expect("a key");
        Arc::new(WriteBatch::one(Item { key, mutation: Mutation::Delete, condition }, None))
    };
    for batch in [put("k", "v"), without_effect(Some(Condition::Absent)), without_effect(None)] {
        for (receipt, expected) in [
            (Receipt::Response("done".into()), r#"Ok(Some(b"done"))"#),
            (Receipt::TooLarge, "too large"),
        ] {
            let PendingForward { leader, request, result, .. } =
                cluster.deliver(&Bytes::new()).await;
            let write = cluster.harness.node(leader).write(batch_for(&request, &batch, receipt));
            write.await.expect("a commit");
            drop(request);
            let result = tokio::select! {
                result = result => format!("{:?}", result.expect("no panic")),
                _ = cluster.requests.recv() => panic!("the follower repeated {batch:?}"),
            };
            assert!(result.contains(expected), "{result}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unanswered_request_is_repeated_only_once_it_can_no_longer_commit() {
    let mut cluster = ForwardingCluster::start().await;
    for changes_leader in [false, true] {
        let PendingForward { leader, follower, request, result } =
            cluster.deliver(&Bytes::new()).await;
        let late = batch_for(&request, &put("k", "v"), Receipt::Response("late".into()));
        if changes_leader {
            let id = cluster.harness.id(3 - leader - follower);
            let transfer = kvstore_storage::MembershipChange::TransferLeadership { id };
            cluster.harness.member(leader).change_members(transfer).await.expect("a transfer");
        } else {
            drop(request);
        }
        let (_, repeated) = cluster.requests.recv().await.expect("a second attempt");
        for node in 0..3 {
            assert!(
                cluster
                    .harness
                    .node(node)
                    .write(Arc::clone(&late))
                    .await
                    .expect_err("revoked")
                    .is_not_applied()
            );
        }
        drop(repeated.response.send(Some("second".into())));
        assert_eq!(result.await.expect("no panic").expect("a response"), Some("second".into()));
        assert_eq!(cluster.harness.read(follower, "k").await, None);
    }
}

/// The test polls the bulk write only once, as if it were waiting for a long backlog.
#[tokio::test(flavor = "multi_thread")]
async fn revocation_does_not_wait_for_a_bulk_write() {
    let mut cluster = ForwardingCluster::start().await;
    let PendingForward { leader, follower, request, .. } = cluster.deliver(&Bytes::new()).await;
    let store = Arc::clone(cluster.harness.node(leader));

    // The prefetch of this many keys runs on another thread, so the batch is not queued at once.
    let items = (0..10_000).flat_map(|number| put(&format!("k{number}"), "v").items().to_vec());
    let batch = WriteBatch::new(items.collect(), None).expect("a batch");
    let mut earlier = store.write(Arc::new(batch.clone()));
    let mut waiting = store.write(batch_for(&request, &batch, Receipt::TooLarge));
    assert!(futures_util::poll!(&mut earlier).is_pending());
    assert!(futures_util::poll!(&mut waiting).is_pending());

    drop(request);
    let repeated = tokio::time::timeout(kvstore_testkit::WAIT_TIMEOUT, cluster.requests.recv());
    let _repeated = repeated.await.expect("the follower should repeat its revoked request");
    for node in [follower, 3 - leader - follower] {
        cluster.harness.write(node, "small", "v").await;
    }

    drop(earlier);
    assert!(waiting.await.expect_err("the write was revoked").is_not_applied());
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_leader_collects_garbage_and_it_declines_requests_without_a_receiver() {
    let harness = ClusterHarness::with_three_nodes().await;
    until("the roles are settled", async || {
        let leader = harness.leader().await;
        (0..3).all(|node| {
            let store = harness.node(node);
            (store.may_collect_garbage(), store.is_follower()) == (node == leader, node != leader)
        })
    })
    .await;
    for node in 0..3 {
        drop(harness.member(node).forwarded_requests(TOPIC));
    }
    for node in 0..3 {
        for topic in [TOPIC, ForwardTopic::Collections] {
            until("the request is declined", async || {
                matches!(
                    harness.member(node).forward(topic, Bytes::new(), &|| false).await,
                    Ok(None)
                )
            })
            .await;
        }
    }
}

/// Reads the change feed from `query.after` to its end, and returns the number of events in the
/// largest page.
async fn largest_feed_page(store: &dyn Store, mut query: FeedQuery) -> usize {
    let mut largest = 0;
    loop {
        let page = store.read_changes(query.clone(), Duration::ZERO).await.expect("a page").value;
        largest = largest.max(page.events.len());
        if page.next == query.after {
            return largest;
        }
        query.after = page.next;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn largest_transaction_is_forwarded_replicated_and_in_the_feed() {
    let mut harness = ClusterHarness::empty();
    for node in 0..3 {
        harness.start_with(node, |launch| launch.config.change_retention.bytes = u64::MAX).await;
    }
    for node in 0..3 {
        harness.write(node, "first", "1").await;
    }
    let follower = (harness.leader().await + 1) % 3;
    let after = harness.node(follower).changes_end().await.expect("a cursor");
    let item = |number: usize| Item {
        key: Key::new(&format!("k{number}")).expect("a key"),
        mutation: Mutation::Put { value: "v".into(), ttl: None },
        condition: None,
    };
    let batch = WriteBatch::last_of_each((0..TRANSACTION_ITEMS_MAX).map(item).collect());
    let batch = Arc::new(batch.expect("a batch"));
    let last = format!("k{}", TRANSACTION_ITEMS_MAX - 1);
    until("the batch is committed", async || {
        // On a slow machine, the commit can take longer than the follower waits for it.
        harness.node(follower).write(Arc::clone(&batch)).await.is_ok()
            || harness.read(follower, &last).await.is_some()
    })
    .await;
    assert_eq!(harness.read(follower, &last).await.as_deref(), Some("v"));
    // After a restart, the feed has to read the entry from the Raft log.
    harness.stop(follower).await;
    harness.start_with(follower, |launch| launch.config.change_retention.bytes = u64::MAX).await;
    let store = &**harness.node(follower);
    let entry = store.read(&item(0).key, Projection::Header, Consistency::Stale).await;
    assert!(entry.expect("a read").is_some());
    let query = FeedQuery { after, prefix: "k".into(), projection: Projection::Full, limit: 1 };
    assert_eq!(largest_feed_page(store, query).await, TRANSACTION_ITEMS_MAX);
}
