//! Adds a node for `kvstore cluster add` and `replace`, and waits while it receives the data.
//!
//! The server responds only once the node is a voter, which can take longer than `--timeout` or the
//! timeout of a proxy. The copy continues without the request, and a repeated request waits for the
//! same copy. The command therefore repeats its request while the node makes progress.

use std::{
    io::Write as _,
    time::{Duration, Instant},
};

use kvstore_client::{Client, ClientError, MemberHealth, WriteOutcome};
use kvstore_text::escape;

use crate::{limits::NEW_NODE_SAME_LAG_MAX, terminal::streams};

/// The pause before a request is repeated, in case it has ended at once.
const REPEAT_PAUSE: Duration = Duration::from_millis(250);

/// The smallest lag that a new node has had, and the time at which it was first seen.
struct Progress {
    lag: u64,
    at: Instant,
}

/// Adds the node at `url`, in place of the member `replaced_id` if there is one.
pub(super) async fn add_member(
    client: &Client,
    url: &str,
    replaced_id: Option<&str>,
) -> Result<(), ClientError> {
    let mut progress = Progress { lag: u64::MAX, at: Instant::now() };
    let mut is_repeated = false;

    loop {
        let Err(error) = client.add_member(url, replaced_id).await else { return Ok(()) };
        let is_unanswered = error.outcome() == WriteOutcome::Unknown;
        if !is_unanswered && !is_repeated {
            return Err(error);
        }
        let Some(node) = find_new_node(client, url).await else { return Err(error) };

        // If an earlier request has completed the change, a later one is rejected.
        if node.member.role != "learner" {
            let is_complete = is_repeated && has_left(client, replaced_id).await;
            return if is_complete { Ok(()) } else { Err(error) };
        }

        let is_responding = node.reachable;
        if !is_unanswered || !is_responding || !progress.continues(node.member.lag, Instant::now())
        {
            return Err(error);
        }

        let _ =
            writeln!(streams::stderr(), "{} is still receiving the data", escape(url.as_bytes()));
        is_repeated = true;
        tokio::time::sleep(REPEAT_PAUSE).await;
    }
}

/// Removes the scheme and the API path from a URL.
pub(super) fn address_of(url: &str) -> &str {
    let without_scheme = url.rsplit("://").next().unwrap_or(url);
    without_scheme.trim_end_matches('/').trim_end_matches("/kv-store/v1")
}

/// Returns `None` unless the cluster has a leader and lists the node.
async fn find_new_node(client: &Client, url: &str) -> Option<MemberHealth> {
    let cluster = client.cluster_health().await.ok()?;
    if !cluster.has_leader {
        return None;
    }

    // A replacement can have the address of the lost node, which is still a voter.
    let at_url =
        cluster.members.into_iter().filter(|node| address_of(&node.member.url) == address_of(url));
    at_url.max_by_key(|node| node.member.role == "learner")
}

async fn has_left(client: &Client, id: Option<&str>) -> bool {
    let Some(id) = id else { return true };
    let Ok(members) = client.members().await else { return false };
    members.iter().all(|member| !member.id.eq_ignore_ascii_case(id))
}

impl Progress {
    /// Records the node's lag, and returns whether it has shrunk recently enough.
    fn continues(&mut self, lag: Option<u64>, now: Instant) -> bool {
        if let Some(lag) = lag
            && lag < self.lag
        {
            *self = Self { lag, at: now };
        }
        now.duration_since(self.at) < NEW_NODE_SAME_LAG_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_ends_an_hour_after_the_lag_last_shrank() {
        let start = Instant::now();
        let mut progress = Progress { lag: u64::MAX, at: start };

        for (minutes, lag, continues) in [
            (1, None, true),
            (2, Some(900), true),
            (61, Some(950), true),
            (62, Some(800), true),
            (121, Some(800), true),
            (122, Some(850), false),
        ] {
            let now = start + Duration::from_mins(minutes);
            assert_eq!(progress.continues(lag, now), continues, "after {minutes} minutes");
        }
    }
}
