//! Runs a single node or a cluster with small pages and a fast collector, and injects its faults.

use kvstore_testkit::Deployment;
use rand::RngExt as _;

use crate::cluster::operator;
use crate::random;
use crate::setup::TortureSetup;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum QueueFault {
    LeaderKilled,
    LeadershipTransferred,
    FollowerKilled,
    AllKilled,
}

/// Configures the nodes without starting them.
pub(crate) fn configure(
    setup: &TortureSetup,
    name: &str,
    count: usize,
    page_bytes: u32,
    mutant: Option<&str>,
) -> anyhow::Result<Deployment> {
    let mut deployment = setup.deployment(&format!("{name}-of-{count}"), count, 0)?;
    deployment.nodes.iter_mut().try_for_each(|node| node.move_to_new_proxy())?;
    deployment.set("KVSTORE_COLLECTION_PAGE_BYTES", page_bytes.to_string());
    deployment.set("KVSTORE_HASH_DOCUMENT_MAX_KB", "1");
    deployment.set("KVSTORE_COLLECT_EVERY_MS", "10");
    mutant.inspect(|name| deployment.set("KVSTORE_MUTANT", name));
    Ok(deployment)
}

impl QueueFault {
    /// Returns an endless sequence of the faults that apply to this many nodes.
    pub(crate) fn plan(count: usize) -> impl Iterator<Item = Self> {
        let faults = [
            Self::LeaderKilled,
            Self::LeadershipTransferred,
            Self::FollowerKilled,
            Self::AllKilled,
        ];
        faults.into_iter().filter(move |fault| count > 1 || *fault == Self::AllKilled).cycle()
    }

    /// Returns when the deployment can work again. If a majority survives, the killed node stays
    /// down.
    pub(crate) async fn inject(self, deployment: &mut Deployment) -> anyhow::Result<()> {
        deployment.nodes.iter_mut().try_for_each(|node| node.check_running())?;
        if self == Self::AllKilled {
            deployment.kill_nodes(&deployment.all());
            return deployment.start_all();
        }
        let (leader, count) = (deployment.leader()?.index, deployment.count());
        let follower = (leader + random::rng().random_range(1..count)) % count;
        match self {
            Self::LeaderKilled => deployment.kill_nodes(&[leader]),
            Self::FollowerKilled => deployment.kill_nodes(&[follower]),
            _ => operator::transfer_leadership(deployment, follower, follower).await?,
        }
        deployment.leader().map(drop)
    }
}
