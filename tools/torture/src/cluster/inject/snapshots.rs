//! Faults that involve Raft snapshots. A node receives a snapshot when the leader's log no longer
//! contains the entries that it needs.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use kvstore_testkit::{Signal, TrafficDirection, TrafficFlow, WAIT_TIMEOUT, eventually};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::TcpStream;

use crate::cluster::ballast;
use crate::cluster::deployment::ClusterDeployment;
use crate::cluster::files::NodeDataDir;
use crate::cluster::operator::{self, OperatorAction};
use crate::cluster::plan::FaultParams;

/// The delay per 16 KiB. Transferring the cold values takes several seconds with `SLOW_LINK` and
/// almost a minute with `VERY_SLOW_LINK`.
const SLOW_LINK: Duration = Duration::from_millis(8);
const VERY_SLOW_LINK: Duration = Duration::from_millis(70);

/// Longer than the interval at which a leader checks whether it can purge its log.
const PURGE_CHECK_WAIT: Duration = Duration::from_secs(2);

/// The message that a sender logs when it aborts a snapshot transfer because the log entries after
/// the snapshot have been purged.
const SNAPSHOT_ABORTED: &str = "the log exceeded its retention limit during the snapshot transfer";

const CORRUPTION_FOUND: &str = "found corruption in the stored data";

/// More data than a paused node's sockets can buffer, so that later writes reach the node only
/// through the snapshot.
const BUFFERED_MIB: usize = 12;

/// The offset of the corrupted byte within a cold value.
const CORRUPTION_OFFSET: u64 = 1_000;

pub(super) async fn leave_behind(
    deployment: &mut ClusterDeployment,
    node: usize,
) -> anyhow::Result<()> {
    deployment.crash(&[node])?;
    ballast::write_until_log_purged(deployment, &deployment.all_except(&[node])).await?;
    deployment.start_nodes(&[node])
}

/// Makes two changes under a watched prefix: one that reaches the node only through a snapshot, and
/// one after the snapshot. The event stream may close, but it must not skip the first change.
pub(super) async fn leave_watcher_behind(
    deployment: &mut ClusterDeployment,
    node: usize,
) -> anyhow::Result<()> {
    let (prefix, others) =
        (format!("quiet-{:08x}-", rand::random::<u32>()), deployment.all_except(&[node]));
    let (first, second, value) =
        (format!("{prefix}first"), format!("{prefix}second"), Bytes::from_static(b"changed"));
    let port = deployment.node(node).launch.port();
    let mut events =
        eventually("an event stream", async || open_stream(port, &prefix).await).await?;
    deployment.node(node).signal(Signal::STOP);
    ballast::write(deployment, &others, BUFFERED_MIB).await?;
    deployment.put(&others, &first, &value).await?;
    ballast::write_until_log_purged(deployment, &others).await?;
    deployment.node(node).signal(Signal::CONT);
    deployment.wait_until_serving(&[node])?;
    deployment.put(&others, &second, &value).await?;
    let read = async {
        while let Ok(Some(line)) = events.next_line().await {
            if line.contains(&first) {
                break;
            }
            anyhow::ensure!(
                !line.contains(&second),
                "an event stream skipped a change without a 410"
            );
        }
        Ok(())
    };
    tokio::time::timeout(WAIT_TIMEOUT, read)
        .await
        .context("an event stream skipped all changes without a 410")?
}

pub(super) async fn kill_during_snapshot(
    deployment: &mut ClusterDeployment,
    params: &FaultParams,
) -> anyhow::Result<()> {
    let SnapshotTransfer { sender, receiver, change, mut command } =
        SnapshotTransfer::begin(deployment, params, SLOW_LINK).await?;
    tokio::time::sleep(params.duration).await;
    let victim = if params.coin_flip { sender } else { receiver };
    deployment.crash(&[victim])?;
    deployment.node(receiver).proxy.heal();
    deployment.start_nodes(&[victim])?;
    let _may_fail = command.join_next().await;
    change.complete(deployment, sender).await?;
    ballast::check_cold_values(deployment, receiver).await
}

pub(super) async fn write_during_snapshot(
    deployment: &mut ClusterDeployment,
    params: &FaultParams,
) -> anyhow::Result<()> {
    let SnapshotTransfer { sender, receiver, change, mut command } =
        SnapshotTransfer::begin(deployment, params, VERY_SLOW_LINK).await?;
    let (before, aborted_before) =
        (deployment.leader()?, deployment.node(sender).times_logged(SNAPSHOT_ABORTED));
    // The sender retains its log during the transfer, so use a third node to see when the log would
    // normally have been purged.
    ballast::write_until_log_purged(
        deployment,
        &deployment.all_except(&[sender, receiver, before.index]),
    )
    .await?;
    tokio::time::sleep(PURGE_CHECK_WAIT).await;
    deployment.node(receiver).proxy.heal();
    let _may_fail = command.join_next().await;
    change.complete(deployment, sender).await?;
    deployment.wait_until_serving(&[receiver])?;
    let snapshots = NodeDataDir::of(deployment.node(receiver)).snapshots_installed()? as usize
        + deployment.node(sender).times_logged(SNAPSHOT_ABORTED)
        - aborted_before;
    // A new leader does not know about the previous leader's snapshot, so it may send another.
    anyhow::ensure!(
        snapshots == 1 || deployment.leader()? != before,
        "one leader sent {snapshots} snapshots because it purged the log after the first"
    );
    Ok(())
}

/// Corrupts the leader's data and checks that a new node does not inherit the corruption. The
/// snapshot goes to the spare machine instead of a wiped member, because a three-node cluster
/// cannot tolerate a corrupt leader and a wiped member at the same time.
pub(super) async fn snapshot_from_corrupt_leader(
    deployment: &mut ClusterDeployment,
    params: &FaultParams,
) -> anyhow::Result<()> {
    ballast::ensure_cold_values(deployment).await?;
    let spare = deployment.count();
    deployment.start_nodes(&[spare])?;
    let leader = deployment.leader()?.index;
    let (corrupt_id, healthy) =
        (operator::member_id(deployment, leader).await?, params.node_except(leader, spare));
    // Corrupt the value as late as possible, so that a compaction is unlikely to detect the
    // corruption before the snapshot does. Retry because a compaction may also move the value to
    // another file while the test searches for it.
    let (files, marker) =
        (&NodeDataDir::of(deployment.node(leader)), ballast::cold_marker(params.selector));
    eventually("a cold value in the leader's database files", async || {
        files.flip_database_bytes(&marker, CORRUPTION_OFFSET).await
    })
    .await?;
    let found_before = deployment.node(spare).times_logged(CORRUPTION_FOUND);
    let added = OperatorAction::Add { url: deployment.node(spare).url.clone() }
        .complete(deployment, healthy)
        .await;
    // If a compaction finds corruption on the new node, that node exits. The corrupt leader may
    // have exited too, and with two of four nodes down, the membership change fails. Check for
    // logged corruption before checking `added`, so that the test reports the cause of that
    // failure.
    anyhow::ensure!(
        deployment.node(spare).times_logged(CORRUPTION_FOUND) == found_before,
        "a new node received the leader's corrupt data"
    );
    added?;
    ballast::check_cold_values(deployment, spare)
        .await
        .context("a new node received the leader's corrupt data")?;
    operator::replace(deployment, leader, corrupt_id).await?;
    operator::remove_spare(deployment, healthy).await
}

/// A running `cluster replace` command whose snapshot transfer is in progress.
struct SnapshotTransfer {
    sender: usize,
    receiver: usize,
    change: OperatorAction,
    command: tokio::task::JoinSet<anyhow::Result<()>>,
}

impl SnapshotTransfer {
    async fn begin(
        deployment: &mut ClusterDeployment,
        params: &FaultParams,
        delay: Duration,
    ) -> anyhow::Result<Self> {
        ballast::ensure_cold_values(deployment).await?;
        let sender = deployment.leader()?.index;
        let receiver = params.node_except(sender, deployment.count());
        let lost = operator::member_id(deployment, receiver).await?;
        let change = operator::lose_disk(deployment, receiver, lost)?;
        let (node, mut command) = (deployment.node(receiver), tokio::task::JoinSet::new());
        node.proxy.set(TrafficDirection::ToServer, TrafficFlow::Delay(delay));
        eventually("a snapshot transfer to begin", async || {
            let finished = command.try_join_next();
            if command.is_empty() {
                command.spawn(operator::run(change.command(deployment.node(sender))));
            }
            anyhow::ensure!(
                !NodeDataDir::of(node).snapshots().is_empty(),
                "result of the command: {finished:?}"
            );
            Ok(())
        })
        .await?;
        Ok(Self { sender, receiver, change, command })
    }
}

/// Opens an event stream and reads until the end of its first event.
async fn open_stream(port: u16, prefix: &str) -> anyhow::Result<Lines<BufReader<TcpStream>>> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
    // Use HTTP/1.0 so that the body is not chunked and ends when the connection closes.
    let request = format!(
        "GET /kv-store/v1/changes/?prefix={prefix} HTTP/1.0\r\nHost: localhost\r\nAccept: \
         text/event-stream\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await?;
    let mut lines = BufReader::new(stream).lines();
    let has_cursor = async {
        while !lines.next_line().await?.context("the stream ended")?.starts_with("id:") {}
        anyhow::Ok(())
    };
    tokio::time::timeout(WAIT_TIMEOUT, has_cursor).await??;
    Ok(lines)
}
