//! Checks the change feed of several nodes that share a PostgreSQL database.
//!
//! Each node has a watcher. While that node is unavailable, the watcher resumes from the same
//! cursor on another node. After each round, the state that the watchers have rebuilt must equal
//! the store contents. At the end, everything that they received is compared with the journal. No
//! change may be missed, repeated or reordered, batches must arrive whole, and all watchers must
//! have received the same sequence.

mod check;
mod deletes;
mod expected;
mod findings;
#[cfg(test)]
mod tests;
pub(crate) mod transcript;

use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use jiff::Timestamp;
use kvstore_client::Client;
use kvstore_testkit::eventually;

use crate::journal::JournalOperation;
use crate::verify::StoreContents;
use crate::watcher::{FeedWatcher, OnLostCursor, WatcherProgress};
use crate::workload::{PREFIX, SHORT_TTL, request};
use check::{check_transcript, first_difference};
use findings::Findings;
use transcript::ChangeKind;

/// One watcher for each node, and the requests that they are checked against.
pub(crate) struct NodeWatchers {
    clients: Vec<Client>,
    watchers: Vec<FeedWatcher>,
    ops: Vec<JournalOperation>,
}

/// The result of the final check.
pub(crate) struct FeedReport {
    pub(crate) violations: Vec<String>,
    pub(crate) summary: String,
    pub(crate) expirations: usize,
}

impl NodeWatchers {
    /// Starts the watchers. The workload's keys must not exist yet.
    pub(crate) async fn start(
        clients: &[Client],
        on_lost_cursor: OnLostCursor,
    ) -> anyhow::Result<Self> {
        let (mut watchers, mut nodes) = (Vec::new(), clients.to_vec());
        for _ in clients {
            let mut watcher = FeedWatcher::recording(on_lost_cursor);
            watcher.watch_any(&nodes).await?;
            watchers.push(watcher);
            nodes.rotate_left(1);
        }
        Ok(Self { clients: clients.to_vec(), watchers, ops: Vec::new() })
    }

    /// Returns the progress of the watcher that belongs to a node.
    pub(crate) fn progress(&self, node: usize) -> anyhow::Result<WatcherProgress> {
        self.watchers.get(node).context("no such node")?.progress()
    }

    /// Waits until the progress of a node's watcher satisfies `is_reached`.
    pub(crate) async fn wait_for(
        &self,
        node: usize,
        expected: &str,
        is_reached: impl Fn(WatcherProgress) -> bool,
    ) -> anyhow::Result<()> {
        let expected = format!("the watcher of node-{} to {expected}", node + 1);
        let reached = eventually(&expected, async || match self.progress(node) {
            Ok(progress) if !is_reached(progress) => anyhow::bail!("it is at {progress:?}"),
            // Stop waiting if the condition holds. Also stop if the watcher has failed, because it
            // will make no more progress.
            result => Ok(result.map(drop)),
        });
        reached.await?
    }

    /// Adds the requests of a round, and returns the differences between the rebuilt states and the
    /// store contents. The load must be stopped.
    pub(crate) async fn compare(
        &mut self,
        ops: &[JournalOperation],
        contents: &StoreContents,
    ) -> Vec<String> {
        self.ops.extend_from_slice(ops);
        let mut all = Vec::new();
        for (number, watcher) in (1..).zip(&self.watchers) {
            let differences = watcher.compare(contents).await;
            all.extend(differences.iter().map(|text| format!("watcher of node-{number}: {text}")));
        }
        all
    }

    /// Compares everything that the watchers received with the requests of all rounds.
    pub(crate) async fn finish(self) -> FeedReport {
        let mut violations = Vec::new();
        if let Err(error) = self.reach_end().await {
            violations.push(format!("{error:#}"));
        }
        let end_key = end_key();
        let (mut findings, mut transcripts, mut moves) = (Findings::default(), Vec::new(), 0);
        for (number, watcher) in (1..).zip(&self.watchers) {
            let mut transcript = watcher.take_transcript();
            let end = transcript.changes.iter().position(|change| change.key.as_str() == end_key);
            transcript.changes.truncate(end.unwrap_or(usize::MAX));
            let label = format!("watcher of node-{number}");
            findings.append(&label, check_transcript(&transcript, &self.ops));
            transcripts.push(transcript);
            moves += watcher.progress().map_or(0, |progress| progress.moves);
        }
        let pairs = transcripts.iter().zip(transcripts.iter().skip(1));
        violations.extend(pairs.filter_map(|(first, second)| first_difference(first, second)));
        let shortest =
            transcripts.iter().map(|transcript| &transcript.changes).min_by_key(|all| all.len());
        let changes = shortest.map(Vec::as_slice).unwrap_or_default();
        let count = |kind| changes.iter().filter(|change| change.kind == kind).count();
        let (deletes, expirations) = (count(ChangeKind::Delete), count(ChangeKind::Expire));
        let summary = format!(
            "{} watchers each received {} changes ({} puts, {deletes} deletes, {expirations} \
             expirations), with a total of {}; they moved to another node {moves} times and got a \
             410 response {} times",
            transcripts.len(),
            changes.len(),
            changes.len() - deletes - expirations,
            findings.summary(),
            self.watchers.iter().map(FeedWatcher::resyncs).sum::<u64>()
        );
        violations.extend(findings.list.into_iter().map(|(_, text)| text));
        if !violations.is_empty() {
            // A failed test prints only its violations, so add the summary to that list to keep the
            // counts visible.
            violations.insert(0, summary.clone());
        }
        FeedReport { violations, summary, expirations }
    }

    /// Waits for the expirations that are due soon. Then writes a key that marks the end of the
    /// feed, and waits until every watcher has received it.
    async fn reach_end(&self) -> anyhow::Result<()> {
        for watcher in &self.watchers {
            watcher.progress()?;
        }
        let due = Timestamp::now().checked_add(SHORT_TTL + CLOCK_SKEW_MAX)?;
        eventually("the watchers to receive the last expirations", async || {
            match self.watchers.iter().find_map(|watcher| watcher.key_expiring_by(due)) {
                Some(key) => anyhow::bail!("the expiration of {key} is missing"),
                None => Ok(()),
            }
        })
        .await?;
        let (client, end_key) = (self.clients.first().context("no nodes")?, end_key());
        eventually("the last write to succeed", async || {
            Ok(request::put(client, &end_key, Bytes::new()).await?)
        })
        .await?;
        eventually("the watchers to receive the last write", async || {
            let has_arrived = self.watchers.iter().all(|watcher| watcher.contains(&end_key));
            anyhow::ensure!(has_arrived, "{end_key} is missing");
            Ok(())
        })
        .await
    }
}

/// How far the database's clock may be ahead of this machine's clock.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(1);

fn end_key() -> String {
    format!("{PREFIX}end")
}
