//! Adds, removes, replaces and readdresses nodes under load. In half of the membership changes, the
//! leader is killed while the change is in progress.

use anyhow::Context as _;

use crate::cluster::deployment::ClusterDeployment;
use crate::cluster::operator::{self, OperatorAction};
use crate::cluster::plan::FaultParams;

pub(super) async fn add_and_remove(
    deployment: &mut ClusterDeployment,
    via: usize,
    params: &FaultParams,
) -> anyhow::Result<()> {
    let spare = deployment.count();
    deployment.start_nodes(&[spare])?;
    complete_with_optional_crash(
        deployment,
        &OperatorAction::Add { url: deployment.node(spare).url.clone() },
        via,
        params,
    )
    .await?;
    deployment.wait_until_serving(&[spare])?;
    operator::remove_spare(deployment, via).await
}

pub(super) async fn remove_and_add(
    deployment: &mut ClusterDeployment,
    index: usize,
    params: &FaultParams,
) -> anyhow::Result<()> {
    let via = (index + 1) % deployment.count();
    complete_with_optional_crash(
        deployment,
        &OperatorAction::Remove { id: operator::member_id(deployment, index).await? },
        via,
        params,
    )
    .await?;
    operator::wait_until_healthy(deployment, via).await?;
    deployment.node_mut(index).wipe()?;
    deployment.start_nodes(&[index])?;
    OperatorAction::Add { url: deployment.node(index).url.clone() }.complete(deployment, via).await
}

pub(super) async fn replace(
    deployment: &mut ClusterDeployment,
    index: usize,
    params: &FaultParams,
) -> anyhow::Result<()> {
    let lost = operator::member_id(deployment, index).await?;
    let change = operator::lose_disk(deployment, index, lost)?;
    complete_with_optional_crash(deployment, &change, (index + 1) % deployment.count(), params)
        .await
}

pub(super) async fn change_address(
    deployment: &mut ClusterDeployment,
    index: usize,
) -> anyhow::Result<()> {
    deployment.crash(&[index])?;
    deployment.node_mut(index).move_to_new_proxy()?;
    deployment.start_nodes(&[index])?;
    let moved = async {
        deployment.wait_until_serving(&[index])?;
        OperatorAction::Add { url: deployment.node(index).url.clone() }
            .complete(deployment, (index + 1) % deployment.count())
            .await
    };
    moved.await.context("a member did not rejoin at its new address")
}

/// Completes a membership change. If `params.coin_flip` is set, the leader is killed and restarted
/// during the first attempt.
async fn complete_with_optional_crash(
    deployment: &mut ClusterDeployment,
    change: &OperatorAction,
    via: usize,
    params: &FaultParams,
) -> anyhow::Result<()> {
    if params.coin_flip {
        let (leader, command) = (deployment.leader()?.index, change.command(deployment.node(via)));
        let crash = async {
            tokio::time::sleep(params.delay).await;
            deployment.crash(&[leader])?;
            deployment.start_nodes(&[leader])
        };
        let (_may_fail, crashed) = tokio::join!(operator::run(command), crash);
        crashed?;
    }
    change.complete(deployment, via).await
}
