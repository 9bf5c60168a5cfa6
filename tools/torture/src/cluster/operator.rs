//! Acts as the operator. It runs `kvstore cluster` commands as the manual describes them, and
//! retries any command that a fault interrupted.

use anyhow::Context as _;
use kvstore_client::ClusterMember;
use kvstore_testkit::{Deployment, Node, eventually};
use tokio::process::Command;

pub(super) use crate::command::run;
use crate::server::probe;

/// A membership change.
#[derive(Debug, Clone)]
pub(super) enum OperatorAction {
    /// Adds an empty node, or updates the address of an existing member.
    Add {
        url: String,
    },
    Replace {
        lost_id: String,
        url: String,
    },
    Remove {
        id: String,
    },
}

/// Builds a `kvstore cluster` command with the given arguments, addressed to the given node.
pub(super) fn command(via: &Node, arguments: &[&str]) -> Command {
    let mut command = via.launch.command();
    command.arg("cluster").args(arguments).env("KVSTORE_URL", via.launch.url());
    command
}

/// Checks that the given node reports all members as healthy and caught up.
pub(super) async fn check_status(via: &Node) -> anyhow::Result<()> {
    match run(command(via, &["status", "--check"])).await {
        // This error means that all members are healthy but the cluster cannot tolerate a failure.
        // It is expected between a removal and an addition, when there are only two members.
        Err(error) if error.to_string().contains("cannot tolerate a node failure") => Ok(()),
        result => result.with_context(|| via.name.clone()),
    }
}

/// Returns the member ID that is registered at a node's address.
pub(super) async fn member_id(deployment: &Deployment, index: usize) -> anyhow::Result<String> {
    let node = deployment.node(index);
    eventually("the node's member ID", async || {
        let members = probe(node).members().await?;
        members
            .into_iter()
            .find(|member| member.url == node.url)
            .map(|member| member.id)
            .context("the node is not in the member list")
    })
    .await
}

pub(crate) async fn transfer_leadership(
    deployment: &Deployment,
    target: usize,
    via: usize,
) -> anyhow::Result<()> {
    let id = member_id(deployment, target).await?;
    eventually("the chosen node to become the leader", async || {
        run(command(deployment.node(via), &["lead", &id])).await?;
        let leader = deployment.leader()?;
        anyhow::ensure!(
            leader.index == target,
            "the command succeeded for node index {target}, but the leader is {leader:?}"
        );
        Ok(())
    })
    .await
}

/// Restarts a member with an empty disk. Returns the change that adds it back to the cluster.
pub(super) fn lose_disk(
    deployment: &mut Deployment,
    index: usize,
    lost_id: String,
) -> anyhow::Result<OperatorAction> {
    deployment.node_mut(index).wipe()?;
    deployment.start_nodes(&[index])?;
    Ok(OperatorAction::Replace { lost_id, url: deployment.node(index).url.clone() })
}

/// Wipes a member and adds it back at the same address. This is the fix for a rejected or corrupt
/// node.
pub(super) async fn replace(
    deployment: &mut Deployment,
    index: usize,
    lost_id: String,
) -> anyhow::Result<()> {
    let change = lose_disk(deployment, index, lost_id)?;
    change.complete(deployment, (index + 1) % deployment.count()).await?;
    deployment.wait_until_serving(&[index])
}

/// Removes the spare machine from the cluster and wipes it.
pub(super) async fn remove_spare(deployment: &mut Deployment, via: usize) -> anyhow::Result<()> {
    let spare = deployment.count();
    OperatorAction::Remove { id: member_id(deployment, spare).await? }
        .complete(deployment, via)
        .await?;
    // The old configuration may need this node for its quorum until the change is complete.
    wait_until_healthy(deployment, via).await?;
    deployment.node_mut(spare).wipe()
}

pub(super) async fn wait_until_healthy(deployment: &Deployment, via: usize) -> anyhow::Result<()> {
    eventually("all members to be healthy", async || check_status(deployment.node(via)).await).await
}

impl OperatorAction {
    pub(super) fn command(&self, via: &Node) -> Command {
        match self {
            Self::Add { url } => command(via, &["add", url]),
            Self::Replace { lost_id, url } => command(via, &["replace", lost_id, url]),
            Self::Remove { id } => command(via, &["remove", id]),
        }
    }

    /// Runs the command against a member until that member's status reflects the change.
    pub(super) async fn complete(&self, deployment: &Deployment, via: usize) -> anyhow::Result<()> {
        let node = deployment.node(via);
        eventually(&format!("{self:?}"), async || {
            node.check_serving()?;
            if !self.is_done(&probe(node).members().await?) {
                run(self.command(node)).await?;
                node.check_serving()?;
            }
            let members = probe(node).members().await?;
            anyhow::ensure!(
                self.is_done(&members),
                "the command succeeded, but the members are {members:?}"
            );
            Ok(())
        })
        .await
    }

    fn is_done(&self, members: &[ClusterMember]) -> bool {
        let is_voter =
            |url: &str| members.iter().any(|member| member.url == url && member.role != "learner");
        let is_removed = |id: &str| members.iter().all(|member| member.id != id);
        match self {
            Self::Add { url } => is_voter(url),
            Self::Replace { lost_id, url } => is_removed(lost_id) && is_voter(url),
            Self::Remove { id } => is_removed(id),
        }
    }
}
