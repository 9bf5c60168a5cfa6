//! Tests for the encoding of `NodeStatus`.

use super::*;
use crate::raft_types::log_id;

const CACHE_SETTINGS: &str = "--cache-prefix db1:";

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
        version: 7,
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
        cache_settings: Some(CACHE_SETTINGS.into()),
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
fn truncated_status_is_rejected() {
    let encoded = node_status().encode();
    let without_cache = encoded.len() - CACHE_SETTINGS.len() - 1;
    assert_eq!(
        NodeStatus::decode(&encoded[..without_cache]),
        Ok(NodeStatus { cache_settings: None, ..node_status() }),
        "the status of version 0.2.0 ends here"
    );
    for length in (0..encoded.len()).filter(|length| *length != without_cache) {
        assert!(NodeStatus::decode(&encoded[..length]).is_err(), "{length} bytes");
    }
}
