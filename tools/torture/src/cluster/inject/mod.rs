//! Injects cluster faults. Every injection leaves all members running when it returns. An error
//! describes what the cluster did wrong during the fault.

mod crashes;
mod disks;
mod environment;
mod members;
mod network;
mod rollbacks;
mod snapshots;
mod transient;

use std::sync::Arc;

use tokio::task::JoinSet;

use self::transient::FaultTargets;
use super::deployment::ClusterDeployment;
use super::fault::ClusterFault;
use super::operator;
use super::plan::{FaultParams, FaultStep};

pub(super) async fn inject(
    deployment: &mut ClusterDeployment,
    step: &FaultStep,
) -> anyhow::Result<()> {
    let leader = deployment.leader()?.index;
    let targets = Arc::new(FaultTargets::new(deployment, leader)?);
    // The second fault needs its own task, because the first one blocks while a node starts.
    let overlapping = JoinSet::from_iter(step.second.map(|second| {
        let targets = Arc::clone(&targets);
        async move {
            tokio::time::sleep(second.delay).await;
            targets.inject(&second).await
        }
    }));
    let first = Box::pin(inject_primary(deployment, &step.first, leader, &targets)).await;
    first.and(overlapping.join_all().await.into_iter().collect::<anyhow::Result<()>>())?;
    deployment.check_resource_usage()
}

#[expect(clippy::too_many_lines, reason = "a test lists its cases in one place")]
async fn inject_primary(
    deployment: &mut ClusterDeployment,
    params: &FaultParams,
    leader: usize,
    targets: &FaultTargets,
) -> anyhow::Result<()> {
    let count = deployment.count();
    let (random_node, follower) = (params.node(count), params.node_except(leader, count));
    let with_leader =
        |nodes: usize| (0..nodes).map(|next| (leader + next) % count).collect::<Vec<_>>();
    match params.fault {
        ClusterFault::LeaderKilled => crashes::kill(deployment, &[leader], params).await,
        ClusterFault::NodeKilled => crashes::kill(deployment, &[random_node], params).await,
        ClusterFault::MinorityKilled => {
            crashes::kill_minority(deployment, &with_leader(count / 2), params).await
        }
        ClusterFault::MajorityKilled => {
            crashes::kill(deployment, &with_leader(count / 2 + 1), params).await
        }
        ClusterFault::AllKilled => {
            crashes::kill_all(
                deployment,
                if params.coin_flip { leader } else { random_node },
                params,
            )
            .await
        }
        ClusterFault::PowerCut => {
            crashes::cut_power(
                deployment,
                &with_leader(if params.coin_flip { count } else { count / 2 + 1 }),
                random_node,
            )
            .await
        }
        ClusterFault::LeaderRestarted => {
            deployment.node_mut(leader).stop()?;
            deployment.start_nodes(&[leader])
        }
        ClusterFault::FailoverWithSlowDisk => {
            crashes::fail_over_with_slow_disk(deployment, leader, follower, params).await
        }
        ClusterFault::KilledAfterPurge => crashes::kill_after_purge(deployment, leader).await,
        ClusterFault::LeaderPaused
        | ClusterFault::NodePaused
        | ClusterFault::PeerRequestsBlocked
        | ClusterFault::PeerRepliesBlocked
        | ClusterFault::LinksRefused
        | ClusterFault::LinksCut
        | ClusterFault::PeerResets
        | ClusterFault::LeaderIsolated
        | ClusterFault::PartialPartition
        | ClusterFault::DiskSlow => targets.inject(params).await,
        ClusterFault::NetworkLatency => environment::add_latency(deployment, params).await,
        ClusterFault::AllDisksSlow => environment::slow_all_disks(deployment, params).await,
        ClusterFault::WrongClock => {
            environment::shift_clock(
                deployment,
                if (params.selector / 64).is_multiple_of(2) { leader } else { follower },
                params,
            )
            .await
        }
        ClusterFault::LinksSlow => network::write_over_slow_links(deployment, random_node).await,
        ClusterFault::LeaderPortClosed => network::close_port(deployment, leader).await,
        ClusterFault::DiskFull => disks::fill(deployment, random_node, params).await,
        ClusterFault::LeaderDiskFull => disks::fill_leader(deployment, leader).await,
        ClusterFault::FollowerStaysFull => disks::keep_full(deployment, follower).await,
        ClusterFault::LogSyncFails => disks::fail_sync(deployment, random_node).await,
        ClusterFault::LeaderSyncStalled => disks::stall_leader(deployment, leader).await,
        ClusterFault::LogByteFlipped => disks::corrupt_log(deployment, random_node, params).await,
        ClusterFault::LeadershipTransferred => {
            operator::transfer_leadership(deployment, follower, random_node).await
        }
        ClusterFault::NodeAdded => members::add_and_remove(deployment, random_node, params).await,
        ClusterFault::NodeRemoved => members::remove_and_add(deployment, random_node, params).await,
        ClusterFault::NodeReplaced => members::replace(deployment, random_node, params).await,
        ClusterFault::NewAddress => members::change_address(deployment, random_node).await,
        ClusterFault::LeftBehind => snapshots::leave_behind(deployment, random_node).await,
        ClusterFault::WatcherLeftBehind => {
            snapshots::leave_watcher_behind(deployment, follower).await
        }
        ClusterFault::KilledDuringSnapshot => {
            snapshots::kill_during_snapshot(deployment, params).await
        }
        ClusterFault::SlowSnapshot => snapshots::write_during_snapshot(deployment, params).await,
        ClusterFault::TableByteFlipped => {
            snapshots::snapshot_from_corrupt_leader(deployment, params).await
        }
        ClusterFault::DirectoryRolledBack => {
            rollbacks::roll_back_directory(deployment, follower).await
        }
        ClusterFault::EngineRolledBack => rollbacks::roll_back_database(deployment, follower).await,
        ClusterFault::MajorityRolledBack => {
            rollbacks::roll_back_majority(deployment, random_node).await
        }
        ClusterFault::MajorityLost => rollbacks::recover(deployment, random_node).await,
    }
}
