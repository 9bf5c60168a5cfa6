//! The operator's commands under load: the lead is moved; nodes are added, removed, replaced, and get a new address. On a coin the leader
//! is killed while a change is under way.

use anyhow::Context as _;

use crate::cluster::deployment::Deployment;
use crate::cluster::operator::{self, Change};
use crate::cluster::patience::eventually;
use crate::cluster::plan::Draw;

pub(super) async fn move_lead(
    deployment: &Deployment,
    target: usize,
    at: usize,
) -> anyhow::Result<()> {
    let id = operator::id_of(deployment, target).await?;
    eventually("the chosen node leads", async || {
        operator::run(operator::command(deployment.node(at)?, &["lead", &id])).await?;
        let leader = deployment.leader().await?;
        anyhow::ensure!(
            leader.index == target,
            "the command succeeded for index {target}, and there is {leader:?}"
        );
        Ok(())
    })
    .await
}

pub(super) async fn add_and_remove(
    deployment: &mut Deployment,
    at: usize,
    draw: &Draw,
) -> anyhow::Result<()> {
    let spare = deployment.count();
    deployment.start_node(spare).await?;
    interrupt(deployment, &Change::Add { url: deployment.node(spare)?.url() }, at, draw).await?;
    deployment.until_serving(spare).await?;
    operator::remove_spare(deployment, at).await
}

pub(super) async fn remove_and_add(
    deployment: &mut Deployment,
    index: usize,
    draw: &Draw,
) -> anyhow::Result<()> {
    let at = (index + 1) % deployment.count();
    interrupt(
        deployment,
        &Change::Remove { id: operator::id_of(deployment, index).await? },
        at,
        draw,
    )
    .await?;
    operator::until_sound(deployment, at).await?;
    deployment.node_mut(index)?.wipe().await?;
    deployment.start_node(index).await?;
    Change::Add { url: deployment.node(index)?.url() }.complete(deployment, at).await
}

pub(super) async fn replace(
    deployment: &mut Deployment,
    index: usize,
    draw: &Draw,
) -> anyhow::Result<()> {
    let lost = operator::id_of(deployment, index).await?;
    let change = operator::lose_disk(deployment, index, lost).await?;
    interrupt(deployment, &change, (index + 1) % deployment.count(), draw).await
}

pub(super) async fn change_address(
    deployment: &mut Deployment,
    index: usize,
) -> anyhow::Result<()> {
    deployment.kill_nodes(&[index]).await?;
    deployment.node_mut(index)?.move_to_new_address()?;
    deployment.start_node(index).await?;
    let moved = async {
        deployment.until_serving(index).await?;
        Change::Add { url: deployment.node(index)?.url() }
            .complete(deployment, (index + 1) % deployment.count())
            .await
    };
    moved.await.context("a member at a new address")
}

/// Completes a change. On the coin, the leader is killed and started again during the first attempt.
async fn interrupt(
    deployment: &mut Deployment,
    change: &Change,
    at: usize,
    draw: &Draw,
) -> anyhow::Result<()> {
    if draw.coin {
        let (leader, command) =
            (deployment.leader().await?.index, change.command(deployment.node(at)?));
        let crash = async {
            tokio::time::sleep(draw.delay).await;
            deployment.kill_nodes(&[leader]).await?;
            deployment.start_node(leader).await
        };
        let (_may_fail, crashed) = tokio::join!(operator::run(command), crash);
        crashed?;
    }
    change.complete(deployment, at).await
}
