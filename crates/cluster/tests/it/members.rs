//! Tests for concurrent membership changes, and for nodes that have lost their Raft log but not
//! their data.

use std::{
    fs,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use kvstore_cluster::{PeerConnector, bootstrap_cluster};
use kvstore_conformance::{
    START,
    data_dirs::{config, copy_dir},
};
use kvstore_embedded::open_embedded;
use kvstore_storage::{ManualClock, MemberRole, MembershipChange, OpenError, Store};
use kvstore_testkit::until;
use tempfile::TempDir;
use tokio::sync::watch;

use crate::cluster::{
    InProcessCluster, NODES, PipeNetwork, data_dir, open_node, put, shared_clocks,
};

/// Returns the sorted URLs of the voters, as `node` sees them.
fn voters(node: &Arc<dyn Store>) -> Vec<String> {
    let members = node.status().cluster.expect("a cluster").nodes;
    let mut voters: Vec<_> = members
        .into_iter()
        .filter(|member| member.role != MemberRole::Learner)
        .map(|member| member.url)
        .collect();
    voters.sort();
    voters
}

/// Lets the first connection to `url` through, which is used to identify the node. Later
/// connections wait until `may_pass` is true.
fn delay_connections_to(
    url: &'static str,
    connect: PeerConnector,
    may_pass: watch::Receiver<bool>,
) -> PeerConnector {
    let connection_count = AtomicUsize::new(0);
    Arc::new(move |to| {
        let must_wait = to == url && connection_count.fetch_add(1, Ordering::SeqCst) > 0;
        let (connect, mut may_pass) = (Arc::clone(&connect), may_pass.clone());
        Box::pin(async move {
            if must_wait {
                // An error means that the test has ended.
                let _ = may_pass.wait_for(|may_pass| *may_pass).await;
            }
            connect(to).await
        })
    })
}

/// The slower change must not be based on the voter list that it read at its start, because it
/// would then remove the node that was added in between.
#[tokio::test(flavor = "multi_thread")]
async fn node_added_while_another_is_catching_up_remains_a_voter() {
    let (dir, clock, pipes) = (
        TempDir::new().expect("a directory"),
        Arc::new(ManualClock::at(START)),
        PipeNetwork::default(),
    );
    let (pass, may_pass) = watch::channel(false);
    let connect = || delay_connections_to("http://n4", pipes.connect(), may_pass.clone());
    let open = |node: usize, url: &str| {
        let config = config(&data_dir(dir.path(), node), None);
        open_node(&config, clock.clone(), &pipes, connect(), url).expect("a node")
    };
    let nodes: Vec<_> = NODES
        .into_iter()
        .chain(["http://n4", "http://n5"])
        .enumerate()
        .map(|(node, url)| open(node, url))
        .collect();
    until("the cluster is bootstrapped", async || voters(&nodes[0]).len() == 3).await;
    let add = |url: &str| {
        let (node, url) = (Arc::clone(&nodes[0]), url.to_owned());
        async move {
            node.cluster()
                .expect("a cluster")
                .change_members(MembershipChange::Add { url, replaces: None })
                .await
        }
    };
    let fourth = tokio::spawn(add("http://n4"));
    until("the fourth node is a learner", async || {
        nodes[0].status().cluster.is_some_and(|cluster| cluster.nodes.len() == 4)
    })
    .await;
    let fifth = async {
        // This is rejected until a majority has the entry that adds the fourth node.
        while add("http://n5").await.is_err() {
            kvstore_testkit::pause().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), fifth)
        .await
        .expect("the fifth node should be added");
    assert!(
        !voters(&nodes[0]).contains(&"http://n4".to_owned()),
        "the fourth node became a voter before it had the data"
    );
    pass.send_replace(true);
    fourth.await.expect("no panic").expect("the fourth node should be added");
    until("all five nodes are voters", async || voters(&nodes[0]).len() == 5).await;
}

/// Returns whether a copy of a node's directory fails to open after its log has been deleted.
fn fails_to_open_without_log(data: &Path, url: &str, clock: &Arc<ManualClock>) -> bool {
    let dir = TempDir::new().expect("a directory");
    let copy = dir.path().join("copy");
    copy_dir(data, &copy).expect("copied");
    fs::remove_dir_all(copy.join("raft")).expect("the log should exist");
    let pipes = PipeNetwork::default();
    matches!(
        open_node(&config(&copy, None), clock.clone(), &pipes, pipes.connect(), url),
        Err(OpenError::Incomplete(_))
    )
}

/// If the node started, it would be empty under its old ID, having forgotten its vote and the
/// writes that it acknowledged.
#[tokio::test(flavor = "multi_thread")]
async fn new_node_that_lost_only_its_log_does_not_start() {
    let (dir, clock) = (TempDir::new().expect("a directory"), Arc::new(ManualClock::at(START)));
    let cluster =
        InProcessCluster::open(dir.path(), shared_clocks(&clock), None).await.expect("a cluster");
    cluster.nodes[1].write(put("a", "1")).await.expect("a write");
    until("a node without its log fails to start", async || {
        fails_to_open_without_log(&data_dir(dir.path(), 1), NODES[1], &clock)
    })
    .await;
}

/// If the node bootstrapped again, a second cluster would form alongside the one that grew from
/// this node.
#[tokio::test(flavor = "multi_thread")]
async fn first_node_does_not_bootstrap_cluster_twice() {
    let (dir, clock, pipes) = (
        TempDir::new().expect("a directory"),
        Arc::new(ManualClock::at(START)),
        PipeNetwork::default(),
    );
    let first = config(&data_dir(dir.path(), 0), None);
    let standalone = open_embedded(&first, clock.clone()).expect("a store");
    standalone.write(put("a", "1")).await.expect("a write");
    standalone.shutdown().await.expect("stopped");
    drop(standalone);
    bootstrap_cluster(&first, NODES[0]).expect("a bootstrapped cluster");
    let open = |(node, url)| {
        open_node(
            &config(&data_dir(dir.path(), node), None),
            clock.clone(),
            &pipes,
            pipes.connect(),
            url,
        )
        .expect("a node")
    };
    let nodes: Vec<_> = NODES.into_iter().enumerate().map(open).collect();
    until("the cluster has three nodes", async || voters(&nodes[0]).len() == 3).await;
    nodes[0].write(put("a", "2")).await.expect("a write");
    assert!(
        fails_to_open_without_log(&data_dir(dir.path(), 0), NODES[0], &clock),
        "the node bootstrapped a second cluster"
    );
}
