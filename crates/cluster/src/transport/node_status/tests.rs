//! Tests for the encoding of `NodeStatus` across message versions.

use super::*;
use crate::raft_types::log_id;

fn node_status() -> NodeStatus {
    let peer = PeerReport {
        id: 8,
        url: "n2".into(),
        is_reachable: true,
        dial_error: Some("refused".into()),
        durable: Some(log_id(2, 3)),
    };
    NodeStatus {
        id: 7,
        is_member: true,
        applied: 9,
        configured_urls: vec!["n1".into()],
        cluster_time: Some(Timestamp::from_micros(5)),
        cluster: 5,
        members: vec![7, 8],
        version: 6,
        state: StoreState::DiskFull,
        problem: Some("full".into()),
        eligibility: LeaderEligibility::Impaired,
        term: 2,
        wall: Timestamp::from_micros(1),
        position: Position::default(),
        durable: None,
        peers: vec![peer],
        sync_delay: Duration::from_millis(3),
        free_bytes: 4,
    }
}

#[test]
fn fields_of_a_later_version_are_ignored() {
    assert_eq!(
        NodeStatus::decode(&[&node_status().encode()[..], b"of a later version"].concat()),
        Ok(node_status())
    );
}

#[test]
fn earlier_versions_are_read_without_their_missing_fields() {
    let encoded = node_status().encode();
    assert_eq!(
        NodeStatus::decode(&encoded[..encoded.len() - 1]),
        Ok(NodeStatus { free_bytes: u64::MAX, ..node_status() })
    );
    assert_eq!(
        NodeStatus::decode(&encoded[..encoded.len() - 2]),
        Ok(NodeStatus { sync_delay: Duration::ZERO, free_bytes: u64::MAX, ..node_status() })
    );
}

#[test]
fn version_1_is_rejected() {
    assert!(NodeStatus::decode(b"\x07\x01\x09\x01\x02n1\x00\x05\x02\x07\x08").is_err());
}
