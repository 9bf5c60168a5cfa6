//! Tests that a new cluster enables collections and field TTLs immediately, keeps them enabled after
//! a restart, and rejects older nodes. The tests `compat::cluster` and `cluster::upgrade` of the
//! binary cover upgrades.

use std::{fs, io, sync::Arc};

use kvstore_cluster::PeerConnector;
use kvstore_storage::RejectionReason;
use kvstore_testkit::until;
use kvstore_types::{Header, Key, RestoreBatch, RestoreItem, RestoreOutcome, Revision, Timestamp};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::{
    cluster::put,
    cluster_harness::{ClusterHarness, NodeOptions, url},
    frames::{Frame, VOTE, filter_frames},
    valve::{Valve, ValveFlow},
};

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_supports_all_features_when_ready_and_after_a_restart() {
    let mut harness = ClusterHarness::empty();
    for node in 0..3 {
        harness.start(node).await;
    }
    for node in 0..3 {
        harness.read(node, "none").await;
        assert!(harness.node(node).supports_collections(), "node {node}");
        assert!(harness.node(node).supports_field_ttls(), "node {node}");
        assert_eq!(harness.node(node).applied_revision(), Revision(0));
        let identity = fs::read_to_string(harness.data(node).join("IDENTITY")).expect("a file");
        assert!(identity.starts_with("kvstore format 7\n"), "{identity}");
    }
    let time = Timestamp::from_micros(1);
    let header = Header {
        version: 1,
        revision: Revision(1),
        created_at: time,
        updated_at: time,
        expires_at: None,
        value_len: 1,
    };
    let item = RestoreItem::new(Key::new("k").expect("a key"), header, "v".into());
    let batch = RestoreBatch::new(Revision(0), vec![item.expect("an item")]);
    let batch = Arc::new(batch.expect("a batch"));
    until("the empty store accepts a restore", async || {
        let outcome = harness.node(0).restore(Arc::clone(&batch)).await;
        // An earlier attempt with an unknown outcome may have been applied. The store then rejects
        // the retry, so also check whether the key exists.
        matches!(outcome, Ok(RestoreOutcome::Restored { .. }))
            || harness.read(0, "k").await.is_some()
    })
    .await;
    for node in 0..3 {
        harness.stop(node).await;
    }
    harness.start(0).await;
    assert!(harness.node(0).supports_collections());
    assert!(harness.node(0).supports_field_ttls());
}

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_serves_with_all_features_although_a_node_left_during_the_bootstrap() {
    let mut harness = ClusterHarness::empty();
    let mut nodes = Vec::new();
    for node in 0..3 {
        harness.start(node).await;
        nodes.push((harness.id(node), node));
        harness.stop(node).await;
    }
    // The node with the lowest ID bootstraps the cluster.
    let [(_, first), (_, absent)] =
        [nodes.iter().min(), nodes.iter().max()].map(|node| *node.expect("three nodes"));
    let valve = Valve::new(ValveFlow::Open);
    for node in 0..3 {
        let configure = |launch: &mut NodeOptions| {
            let is_cut = move |to: &str| node == absent || to == url(absent);
            let (connect, valve) = (valve.wrap(&launch.membership.connect, is_cut), valve.clone());
            launch.membership.connect = filter_frames(&connect, move |frame| {
                if frame == Frame::Sent(VOTE) {
                    valve.set(ValveFlow::Cut);
                }
                true
            });
        };
        harness.start_with(node, configure).await;
    }
    until("there is a leader", async || harness.cluster(first).leader().is_some()).await;
    harness.node(first).write(put("k", "v")).await.expect("the first write needs no retry");
    assert!(harness.node(first).supports_collections());
    assert!(harness.node(first).supports_field_ttls());
}

/// Connects to the first node with a handshake that ends in `version`, and waits for a keepalive.
async fn connect_as(connect: &PeerConnector, version: &[u8; 8]) -> io::Result<()> {
    let mut stream = connect(url(0)).await?;
    let ours = [&b"kvstore link 1"[..], &[1; 32], version].concat();
    stream.write_all(&ours).await?;
    let (mut theirs, mut proof) = (vec![0; ours.len()], [0; 32]);
    stream.read_exact(&mut theirs).await?;
    stream.read_exact(&mut proof).await?;
    let context = "kvstore 2026 links between the nodes of a cluster";
    let key = blake3::derive_key(context, b"of all three");
    let proof = blake3::keyed_hash(&key, &[&b"calls"[..], &ours, &theirs].concat());
    stream.write_all(proof.as_bytes()).await?;
    stream.read_u8().await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn older_node_can_connect_only_until_features_are_enabled() {
    const OLDER: &[u8; 8] = b"anything";
    let (mut harness, mut connect) = (ClusterHarness::empty(), None);
    harness.start_with(0, |launch| connect = Some(Arc::clone(&launch.membership.connect))).await;
    let connect = connect.expect("a connector");
    until("an older node connects", async || connect_as(&connect, OLDER).await.is_ok()).await;
    assert!(!harness.node(0).supports_collections());
    let error = harness.node(0).check_field_ttls().expect_err("there is no cluster yet");
    assert_eq!(error.rejection_reason(), Some(RejectionReason::NoLeader));

    harness.start(1).await;
    harness.start(2).await;
    until("field TTLs are enabled", async || harness.node(0).supports_field_ttls()).await;
    for version in [OLDER, b"version\x04", b"version\x06"] {
        assert!(connect_as(&connect, version).await.is_err(), "{version:?}");
    }
    until("a new node connects", async || connect_as(&connect, b"version\x07").await.is_ok()).await;
}
