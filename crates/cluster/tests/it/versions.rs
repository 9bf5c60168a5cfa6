//! Tests the data format and the first requests of a new cluster, and that it rejects nodes with an
//! older protocol. The tests `compat::cluster` and `cluster::upgrade` of the binary cover upgrades.

use std::{fs, io, sync::Arc};

use kvstore_cluster::PeerConnector;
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
async fn new_cluster_has_the_current_format_and_accepts_a_restore() {
    let mut harness = ClusterHarness::empty();
    for node in 0..3 {
        harness.start(node).await;
    }
    for node in 0..3 {
        harness.read(node, "none").await;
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
}

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_serves_although_a_node_left_during_the_bootstrap() {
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
async fn only_a_node_with_the_current_or_a_later_protocol_can_connect() {
    let (mut harness, mut connect) = (ClusterHarness::empty(), None);
    harness.start_with(0, |launch| connect = Some(Arc::clone(&launch.membership.connect))).await;
    let connect = connect.expect("a connector");

    for version in [b"version\x07", b"version\x08"] {
        until("the node connects", async || connect_as(&connect, version).await.is_ok()).await;
    }
    for version in [b"anything", b"version\x04", b"version\x06"] {
        assert!(connect_as(&connect, version).await.is_err(), "{version:?}");
    }
}
