//! The injection of faults. Each one ends with all members running; an error says what the cluster did wrong meanwhile.

mod copies;
mod crashes;
mod disks;
mod environment;
mod links;
mod members;
mod restores;
mod transient;

use self::transient::Targets;
use super::deployment::Deployment;
use super::fault::Fault;
use super::plan::{Draw, Step};

pub(super) async fn inject(deployment: &mut Deployment, step: &Step) -> anyhow::Result<()> {
    let leader = deployment.leader().await?.index;
    let targets = Targets::of(deployment, leader)?;
    let second = async {
        let Some(second) = &step.second else { return Ok(()) };
        tokio::time::sleep(second.delay).await;
        targets.disturb(second).await
    };
    let (first, second) =
        tokio::join!(Box::pin(first(deployment, &step.first, leader, &targets)), second);
    first.and(second)?;
    deployment.measure()
}

async fn first(
    deployment: &mut Deployment,
    draw: &Draw,
    leader: usize,
    targets: &Targets,
) -> anyhow::Result<()> {
    let count = deployment.count();
    let (any, follower) = (draw.node(count), draw.node_but(leader, count));
    let with_leader =
        |nodes: usize| (0..nodes).map(|next| (leader + next) % count).collect::<Vec<_>>();
    match draw.fault {
        Fault::LeaderKilled => crashes::kill(deployment, &[leader], draw).await,
        Fault::NodeKilled => crashes::kill(deployment, &[any], draw).await,
        Fault::MinorityKilled => {
            crashes::kill_minority(deployment, &with_leader(count / 2), draw).await
        }
        Fault::MajorityKilled => crashes::kill(deployment, &with_leader(count / 2 + 1), draw).await,
        Fault::AllKilled => {
            crashes::kill_all(deployment, if draw.coin { leader } else { any }, draw).await
        }
        Fault::PowerCut => {
            crashes::cut_power(
                deployment,
                &with_leader(if draw.coin { count } else { count / 2 + 1 }),
                any,
            )
            .await
        }
        Fault::LeaderRestarted => crashes::restart(deployment, leader).await,
        Fault::FailoverWithSlowDisk => {
            crashes::fail_over_with_slow_disk(deployment, leader, follower, draw).await
        }
        Fault::KilledAfterPurge => crashes::kill_after_purge(deployment, leader).await,
        Fault::LeaderPaused
        | Fault::NodePaused
        | Fault::NodeDeaf
        | Fault::AnswersLost
        | Fault::LinksRefused
        | Fault::LinksCut
        | Fault::LeaderIsolated
        | Fault::PartialPartition
        | Fault::DiskSlow => targets.disturb(draw).await,
        Fault::NetworkLatency => environment::add_latency(deployment, draw).await,
        Fault::AllDisksSlow => environment::slow_all_disks(deployment, draw).await,
        Fault::WrongClock => {
            environment::shift_clock(
                deployment,
                if (draw.pick / 64).is_multiple_of(2) { leader } else { follower },
                draw,
            )
            .await
        }
        Fault::LinksSlow => links::write_over_slow_links(deployment, any).await,
        Fault::LeaderPortClosed => links::close_port(deployment, leader).await,
        Fault::DiskFull => disks::fill(deployment, any, draw).await,
        Fault::LeaderDiskFull => disks::fill_leader(deployment, leader).await,
        Fault::FollowerStaysFull => disks::keep_full(deployment, follower).await,
        Fault::LogSyncFails => disks::fail_sync(deployment, any).await,
        Fault::LeaderSyncStalled => disks::stall_leader(deployment, leader).await,
        Fault::LogByteFlipped => disks::flip_in_log(deployment, any, draw).await,
        Fault::LeadMoved => members::move_lead(deployment, follower, any).await,
        Fault::NodeAdded => members::add_and_remove(deployment, any, draw).await,
        Fault::NodeRemoved => members::remove_and_add(deployment, any, draw).await,
        Fault::NodeReplaced => members::replace(deployment, any, draw).await,
        Fault::NewAddress => members::change_address(deployment, any).await,
        Fault::LeftBehind => copies::leave_behind(deployment, any).await,
        Fault::ListenerLeftBehind => copies::leave_listener_behind(deployment, follower).await,
        Fault::KilledDuringCopy => copies::kill_during_copy(deployment, draw).await,
        Fault::SlowCopy => copies::write_during_copy(deployment, draw).await,
        Fault::TableByteFlipped => copies::copy_from_damaged_leader(deployment, draw).await,
        Fault::DirectoryPutBack => restores::put_back_directory(deployment, follower).await,
        Fault::TablesPutBack => restores::put_back_tables(deployment, follower).await,
        Fault::MajorityPutBack => restores::put_back_majority(deployment, any).await,
        Fault::MajorityLost => restores::recover(deployment, any).await,
    }
}
