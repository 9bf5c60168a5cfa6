//! Finds out for `kvstore cluster status --check` which members are responding right now. A single
//! health request is not enough, because it takes several seconds before a member is reported as
//! unreachable.

use std::time::{Duration, Instant};

use kvstore_client::{Client, ClusterHealth, MemberHealth};

use crate::client_args::hints::explain;

/// How long `status --check` waits for every member to respond.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(3);
const CONTACT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Polls the cluster health until every member has responded since this call started, or is known
/// to be unreachable, or `CONTACT_TIMEOUT` has passed.
///
/// A member counts as silent if its last response is older than the wait. For example, after a wait
/// of 300 ms, a `last_contact_ms` of 500 belongs to a response from before this call.
pub(super) async fn poll_health_until_members_respond(
    client: &Client,
) -> anyhow::Result<ClusterHealth> {
    let started = Instant::now();
    loop {
        let waited = started.elapsed();
        let mut cluster = client.cluster_health().await.map_err(explain)?;

        let is_awaiting_member = cluster.members.iter().any(|node| may_still_respond(node, waited));
        if waited > CONTACT_TIMEOUT || !is_awaiting_member {
            mark_silent_members(&mut cluster, waited);
            return Ok(cluster);
        }

        tokio::time::sleep(CONTACT_POLL_INTERVAL).await;
    }
}

/// Returns whether the node has been silent during the wait, but is not known to be unreachable.
fn may_still_respond(node: &MemberHealth, waited: Duration) -> bool {
    is_silent_for(node, waited) && node.reachable
}

/// Reports a problem for each member that has been silent during the wait and has no problem yet.
fn mark_silent_members(cluster: &mut ClusterHealth, waited: Duration) {
    for node in &mut cluster.members {
        if is_silent_for(node, waited) && node.problem.is_none() {
            node.problem = Some("it does not answer".to_owned());
        }
    }
}

/// Returns whether the node has not responded for at least `duration`.
fn is_silent_for(node: &MemberHealth, duration: Duration) -> bool {
    let Some(last_contact_ms) = node.member.last_contact_ms else { return true };
    Duration::from_millis(last_contact_ms) >= duration
}
