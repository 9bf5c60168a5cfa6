//! Describes and publishes the metrics of a cluster node.

use std::{collections::BTreeSet, time::Duration};

use kvstore_storage::{ClusterStatus, MemberRole};
use metrics::gauge;

pub(crate) fn describe_metrics() {
    metrics::describe_gauge!(
        "kvstore_cluster_has_leader",
        "1 if this node can reach a leader and a quorum."
    );
    metrics::describe_gauge!(
        "kvstore_cluster_is_leader",
        "1 if this node is the leader and can reach a quorum."
    );
    metrics::describe_gauge!(
        "kvstore_cluster_term",
        "Current Raft term, which increases with each election."
    );
    metrics::describe_counter!(
        "kvstore_cluster_leader_changes_total",
        "Leader changes that this node has observed."
    );
    metrics::describe_gauge!("kvstore_cluster_voters", "Number of voting members.");
    metrics::describe_gauge!(
        "kvstore_cluster_nodes_to_spare",
        "Failure tolerance: how many more nodes can fail before writes stop."
    );
    metrics::describe_gauge!(
        "kvstore_cluster_lag_entries",
        "Replication lag, as the number of Raft log entries that a member has not applied yet. \
         The `node` label is the member's URL. Entries from about the last half second are not \
         counted, so a healthy member reports 0 even under load. The value is NaN if the lag is \
         unknown or the member was removed."
    );
    metrics::describe_gauge!(
        "kvstore_cluster_node_reachable",
        "1 if a member responds to this node, and 0 if it does not. The `node` label is the \
         member's URL. The value is NaN if the member was removed."
    );
    metrics::describe_gauge!(
        "kvstore_cluster_sync_delay_seconds",
        "How long an append to this node's Raft log currently waits for the disk."
    );
    metrics::describe_counter!(
        "kvstore_cluster_misplaced_total",
        "Raft log entries that this node could not apply because its data differs from the \
         leader's. Each one raises the divergence alarm."
    );
    metrics::describe_gauge!(
        "kvstore_cluster_diverged",
        "1 if this node's log or data contradicts the rest of the cluster. The node then raises \
         the divergence alarm and rejects requests until an operator repairs it."
    );

    metrics::counter!("kvstore_cluster_leader_changes_total").increment(0);
    metrics::counter!("kvstore_cluster_misplaced_total").increment(0);
}

/// Publishes the cluster metrics. `published_urls` contains the member URLs from the previous call.
/// A time series cannot be removed, so the series of a former member are set to NaN, which does not
/// trigger alerts.
pub(crate) fn publish(
    cluster: &ClusterStatus,
    sync_delay: Duration,
    published_urls: &mut BTreeSet<String>,
) {
    let leader = cluster.leader().map(|leader| leader.id);
    // The status lists this node first.
    let own_id = cluster.nodes.first().map(|own_node| own_node.id);
    let voters = cluster.nodes.iter().filter(|node| node.role != MemberRole::Learner).count();

    gauge!("kvstore_cluster_has_leader").set(u8::from(leader.is_some()));
    gauge!("kvstore_cluster_is_leader").set(u8::from(leader.is_some() && leader == own_id));
    gauge!("kvstore_cluster_term").set(cluster.term as f64);
    gauge!("kvstore_cluster_voters").set(voters as f64);
    gauge!("kvstore_cluster_nodes_to_spare").set(cluster.failure_tolerance() as f64);
    gauge!("kvstore_cluster_sync_delay_seconds").set(sync_delay);

    let urls = cluster.nodes.iter().map(|node| node.url.clone()).collect();
    for former_url in published_urls.difference(&urls) {
        publish_member(former_url, f64::NAN, f64::NAN);
    }
    *published_urls = urls;

    for node in &cluster.nodes {
        let lag = node.lag.map_or(f64::NAN, |lag| lag as f64);
        publish_member(&node.url, lag, u8::from(node.is_reachable()).into());
    }
}

fn publish_member(url: &str, lag: f64, reachable: f64) {
    gauge!("kvstore_cluster_lag_entries", "node" => url.to_owned()).set(lag);
    gauge!("kvstore_cluster_node_reachable", "node" => url.to_owned()).set(reachable);
}
