//! Tests the change feed while transactions commit in a different order than they wrote their
//! changes ("overtaking"), and while another program keeps a transaction open (the "foreign
//! transaction"). Clients write shared keys through both nodes, and each node is killed and
//! restarted once. The test fails unless all of these faults have happened.

use anyhow::Context as _;
use kvstore_testkit::eventually;

use super::deployment::PostgresDeployment;
use super::overtaking::{self, ForeignTransaction};
use crate::feed::NodeWatchers;
use crate::observe;
use crate::round::{ALL_KINDS_TIMEOUT, RoundRunner};
use crate::server::http_clients;
use crate::summary::{TestReport, print_line};
use crate::watcher::OnLostCursor;
use crate::workload::{LoadConfig, RunningLoad};

/// With this many keys, concurrent transactions often share a key, but not always. Two transactions
/// can overtake each other only if they have no key in common.
const KEYS: u32 = 1_000;

/// Values are small so that the whole feed stays within the retention limit. The test counts the
/// commits in the database, so none of them may be purged.
const VALUE_BYTES_MAX: usize = 100;

/// When each node is killed and restarted, as percentages of the total number of changes.
const OUTAGES: [(u64, u64); 2] = [(20, 30), (60, 70)];

pub(super) async fn run(
    deployment: &mut PostgresDeployment,
    changes: u64,
) -> anyhow::Result<TestReport> {
    let clients = http_clients(&deployment.nodes);
    let reader = clients.first().context("no nodes")?;
    observe::clear(reader).await?;
    let watchers = NodeWatchers::start(&clients, OnLostCursor::Fails).await?;
    let foreign = match deployment.managed_database() {
        Some((postgres, url)) => {
            overtaking::pause_commits(postgres, url)?;
            Some(ForeignTransaction::begin(postgres, url).await?)
        }
        None => None,
    };
    let mut rounds = RoundRunner::with_load_config(LoadConfig {
        keys: KEYS,
        value_bytes_max: VALUE_BYTES_MAX,
        ..LoadConfig::default()
    });
    let load = rounds.start_load(&clients);
    for (node, (kill_at, restart_at)) in OUTAGES.into_iter().enumerate() {
        let percent = |share| changes.saturating_mul(share) / 100;
        wait_for_changes(&watchers, node, percent(kill_at)).await?;
        kill_and_restart(deployment, &watchers, &load, node, percent(restart_at)).await?;
    }
    wait_for_changes(&watchers, 0, changes).await?;
    if let Some((postgres, url)) = deployment.managed_database() {
        eventually("a commit to be overtaken", async || {
            let (overtaken, commits) = overtaking::count_overtaken(postgres, url)?;
            anyhow::ensure!(overtaken > 0, "none of {commits} commits was overtaken");
            Ok(())
        })
        .await?;
    }
    let ops = rounds.drain_load(load).await?;
    rounds.node_watchers = Some(watchers);
    rounds.compare(reader, 1, &ops).await?;
    let feed = rounds.node_watchers.take().context("no watchers")?.finish().await;
    let mut violations = feed.violations;
    violations.append(&mut rounds.violations);
    if feed.expirations == 0 {
        violations.push("no entry expired during the test".to_owned());
    }
    let mut summary = format!("{}; each node was killed once", feed.summary);
    if let Some(((postgres, url), foreign)) = deployment.managed_database().zip(foreign) {
        let (overtaken, commits) = overtaking::count_overtaken(postgres, url)?;
        if !foreign.is_open(postgres, url)? {
            violations.push("the foreign transaction ended before the test did".to_owned());
        }
        let overtaken = format!("{overtaken} of {commits} commits were overtaken");
        summary += &format!("; {overtaken}; a foreign transaction was open throughout");
        if !violations.is_empty() {
            print_line(&format!("changes: {overtaken}"));
        }
    }
    summary += &format!(
        "; {} requests were acknowledged and {} had no response",
        rounds.counts.total(),
        rounds.unknown
    );
    Ok(TestReport::new(violations, summary))
}

/// Kills a node, and restarts it when its watcher has received `restart_at` changes. The watcher
/// must continue on the other node and then return.
async fn kill_and_restart(
    deployment: &mut PostgresDeployment,
    watchers: &NodeWatchers,
    load: &RunningLoad,
    node: usize,
    restart_at: u64,
) -> anyhow::Result<()> {
    deployment.nodes.kill_nodes(&[node]);
    let (killed, acknowledged) = (watchers.progress(node)?, load.shared.counts.snapshot());
    print_line(&format!("changes: killed node {node} after {} changes", killed.changes()));
    RoundRunner::wait_for_all_kinds_since(load, &acknowledged, ALL_KINDS_TIMEOUT).await?;
    watchers
        .wait_for(node, "continue on the other node", |now| now.from_others > killed.from_others)
        .await?;
    wait_for_changes(watchers, node, restart_at).await?;
    deployment.nodes.start_nodes(&[node])?;
    let restarted = watchers.progress(node)?;
    watchers.wait_for(node, "return to its node", |now| now.from_own > restarted.from_own).await
}

/// Waits until a node's watcher has received `count` changes. The timeout restarts whenever the
/// watcher makes progress.
async fn wait_for_changes(watchers: &NodeWatchers, node: usize, count: u64) -> anyhow::Result<()> {
    loop {
        let received = watchers.progress(node)?.changes();
        if received >= count {
            return Ok(());
        }
        watchers.wait_for(node, "receive more changes", |now| now.changes() > received).await?;
    }
}
