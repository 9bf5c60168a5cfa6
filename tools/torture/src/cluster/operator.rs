//! The operator: types `kvstore cluster` commands as docs/operations/cluster.md has them, and repeats one that a fault has interrupted.

use std::process::Stdio;

use anyhow::Context as _;
use kvstore_client::ClusterMember;
use tokio::process::Command;

use super::deployment::ClusterDeployment;
use super::node::ClusterNode;
use super::retry::{WAIT_TIMEOUT, eventually};

/// A change of the members.
#[derive(Debug, Clone)]
pub(super) enum MembershipChange {
    /// An empty node, or a member at a new address.
    Add {
        url: String,
    },
    Replace {
        lost: String,
        url: String,
    },
    Remove {
        id: String,
    },
}

/// `kvstore cluster` with these arguments, for the server of a node.
pub(super) fn command(via: &ClusterNode, arguments: &[&str]) -> Command {
    let mut command = via.launch.command();
    command.arg("cluster").args(arguments).env("KVSTORE_URL", via.launch.url());
    command
}

/// Fails with the output of a command, unless it exits with 0.
pub(super) async fn run(mut command: Command) -> anyhow::Result<()> {
    let arguments: Vec<_> = command
        .as_std()
        .get_args()
        .map(|argument| argument.to_string_lossy().into_owned())
        .collect();
    let output = tokio::time::timeout(
        WAIT_TIMEOUT * 2,
        command.stdin(Stdio::null()).kill_on_drop(true).output(),
    )
    .await;
    let output = output.with_context(|| format!("`{}` does not end", arguments.join(" ")))??;
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
        .trim()
        .replace('\n', " | ");
    anyhow::ensure!(
        output.status.success(),
        "`{}` ended with {}: {printed}",
        arguments.join(" "),
        output.status
    );
    Ok(())
}

/// Fails unless a node finds all members sound and caught up.
pub(super) async fn check_status(via: &ClusterNode) -> anyhow::Result<()> {
    match run(command(via, &["status", "--check"])).await {
        // The command says this only of sound members: there are two between a removal and an addition.
        Err(error) if error.to_string().contains("no node is to spare") => Ok(()),
        result => result.with_context(|| via.name.clone()),
    }
}

/// The id of the member at a node's address.
pub(super) async fn member_id(
    deployment: &ClusterDeployment,
    index: usize,
) -> anyhow::Result<String> {
    let node = deployment.node(index)?;
    eventually("the id of a member", async || {
        let members = node.probe.members().await?;
        members
            .into_iter()
            .find(|member| member.url == node.url())
            .map(|member| member.id)
            .context("it is not listed")
    })
    .await
}

/// Gives a member an empty disk and starts it. Returns the change that takes it in again.
pub(super) async fn lose_disk(
    deployment: &mut ClusterDeployment,
    index: usize,
    lost: String,
) -> anyhow::Result<MembershipChange> {
    deployment.node_mut(index)?.wipe().await?;
    deployment.start_node(index).await?;
    Ok(MembershipChange::Replace { lost, url: deployment.node(index)?.url() })
}

/// Empties a member and replaces it by itself: the cure for a node that was refused or damaged.
pub(super) async fn replace(
    deployment: &mut ClusterDeployment,
    index: usize,
    lost: String,
) -> anyhow::Result<()> {
    let change = lose_disk(deployment, index, lost).await?;
    change.complete(deployment, (index + 1) % deployment.count()).await?;
    deployment.wait_until_serving(index).await
}

/// Removes the spare machine from the members, and empties it.
pub(super) async fn remove_spare(
    deployment: &mut ClusterDeployment,
    via: usize,
) -> anyhow::Result<()> {
    let spare = deployment.count();
    MembershipChange::Remove { id: member_id(deployment, spare).await? }
        .complete(deployment, via)
        .await?;
    // The majority of the larger cluster may need the node until the change has ended.
    wait_until_healthy(deployment, via).await?;
    deployment.node_mut(spare)?.wipe().await
}

pub(super) async fn wait_until_healthy(
    deployment: &ClusterDeployment,
    via: usize,
) -> anyhow::Result<()> {
    eventually("all members are sound", async || check_status(deployment.node(via)?).await).await
}

impl MembershipChange {
    pub(super) fn command(&self, via: &ClusterNode) -> Command {
        match self {
            Self::Add { url } => command(via, &["add", url]),
            Self::Replace { lost, url } => command(via, &["replace", lost, url]),
            Self::Remove { id } => command(via, &["remove", id]),
        }
    }

    /// Types the command at a member until its status shows the change.
    pub(super) async fn complete(
        &self,
        deployment: &ClusterDeployment,
        via: usize,
    ) -> anyhow::Result<()> {
        let node = deployment.node(via)?;
        eventually(&format!("{self:?}"), async || {
            node.check_serving().await?;
            if !self.is_done(&node.probe.members().await?) {
                run(self.command(node)).await?;
                node.check_serving().await?;
            }
            let members = node.probe.members().await?;
            anyhow::ensure!(
                self.is_done(&members),
                "the command succeeded, and the members are {members:?}"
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
            Self::Replace { lost, url } => is_removed(lost) && is_voter(url),
            Self::Remove { id } => is_removed(id),
        }
    }
}
