//! Runs one change feed watcher per node. Unless it gets a 410 response, each watcher must receive
//! every acknowledged put and no rejected put, in the same order as the other watchers.

use std::collections::BTreeSet;

use kvstore_client::Client;
use kvstore_testkit::eventually;

use crate::journal::{JournalKeyChange, JournalOperation, ObservedOutcome};
use crate::verify::StoreContents;
use crate::watcher::{FeedWatcher, PutStream};

pub(super) struct ClusterWatchers {
    watchers: Vec<FeedWatcher>,
    /// The number of puts compared so far.
    puts: usize,
}

impl ClusterWatchers {
    /// Starts the watchers. The workload's keys must not exist yet.
    pub(super) async fn start(clients: &[Client]) -> anyhow::Result<Self> {
        let mut watchers = Vec::new();
        for client in clients {
            let mut watcher = FeedWatcher::resyncing();
            eventually("a watcher to get a cursor", async || watcher.watch(client).await).await?;
            watchers.push(watcher);
        }
        Ok(Self { watchers, puts: 0 })
    }

    /// Compares the watchers with each other, with the requests since the last check, and with the
    /// store contents. The load must be stopped.
    pub(super) async fn check(
        &mut self,
        ops: &[JournalOperation],
        contents: &StoreContents,
    ) -> anyhow::Result<()> {
        for (number, watcher) in (1..).zip(&self.watchers) {
            let differences = watcher.compare(contents).await;
            anyhow::ensure!(
                differences.is_empty(),
                "the watcher on node-{number} differs from the store: {:?}",
                differences.first()
            );
        }
        let streams = eventually("the watchers to agree", async || {
            let streams: Vec<_> = self.watchers.iter().map(FeedWatcher::stream).collect();
            check_streams(&streams, ops).map(|()| streams)
        });
        let streams = streams.await?;
        let last = streams
            .iter()
            .filter_map(|stream| stream.puts.last())
            .map(|put| put.revision)
            .max()
            .unwrap_or(0);
        self.watchers.iter().for_each(|watcher| watcher.discard_up_to(last));
        self.puts += streams.iter().map(|stream| stream.puts.len()).sum::<usize>();
        Ok(())
    }

    pub(super) fn summary(&self) -> String {
        let resyncs: u64 = self.watchers.iter().map(FeedWatcher::resyncs).sum();
        format!(
            "{} watchers agreed on {} puts and got a 410 response {resyncs} times",
            self.watchers.len(),
            self.puts
        )
    }
}

fn check_streams(streams: &[PutStream], ops: &[JournalOperation]) -> anyhow::Result<()> {
    let rejected: BTreeSet<u64> = ops
        .iter()
        .filter(|op| matches!(op.outcome, ObservedOutcome::NotApplied))
        .map(|op| op.id)
        .collect();
    let longest = streams
        .iter()
        .map(|stream| stream.puts.as_slice())
        .max_by_key(|puts| puts.len())
        .unwrap_or_default();
    for (number, PutStream { puts, follows_gap: follows_a_gap }) in (1..).zip(streams) {
        let received: BTreeSet<_> =
            puts.iter().map(|put| (put.revision, put.key.as_str())).collect();
        let first =
            if *follows_a_gap { puts.first().map_or(u64::MAX, |put| put.revision) } else { 0 };
        let missed = ops
            .iter()
            .flat_map(acknowledged_puts)
            .find(|put| put.0 >= first && !received.contains(put));
        anyhow::ensure!(
            missed.is_none(),
            "the watcher on node-{number} missed {missed:?} without a 410"
        );
        let is_ordered = received.len() == puts.len() && puts.is_sorted_by_key(|put| put.revision);
        anyhow::ensure!(
            is_ordered,
            "the watcher on node-{number} received puts twice or out of order"
        );
        let phantom = puts.iter().find(|put| put.op.is_none_or(|op| rejected.contains(&op)));
        anyhow::ensure!(
            phantom.is_none(),
            "the watcher on node-{number} received {phantom:?}, which was not applied"
        );
        let agrees = if *follows_a_gap { longest.ends_with(puts) } else { longest == puts };
        anyhow::ensure!(
            agrees,
            "the watcher on node-{number} disagrees with the longest stream of puts: the watcher \
             received {} puts, and the longest stream has {}",
            puts.len(),
            longest.len()
        );
    }
    Ok(())
}

fn acknowledged_puts(op: &JournalOperation) -> impl Iterator<Item = (u64, &str)> {
    op.writes.iter().filter_map(|write| match (op.outcome, write.change) {
        (
            ObservedOutcome::Applied { revision: Some(revision), .. },
            JournalKeyChange::Put { .. },
        ) => Some((revision, write.key.as_str())),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::{Journal, KeyWrite};
    use crate::watcher::ReceivedPut;

    /// Checks the streams against a journal in which requests 1 and 2 are acknowledged with
    /// revisions 1 and 2, request 3 has no response, and request 4 is rejected.
    fn check(streams: &[(&[u64], bool)]) -> String {
        let journal = Journal::default();
        for id in 1..=4 {
            let ticket = journal.begin(
                None,
                vec![KeyWrite {
                    key: "k".into(),
                    change: JournalKeyChange::Put { length: 1, ttl: None },
                }],
                None,
                None,
            );
            match id {
                1 | 2 => journal.applied(ticket, Some(id)),
                3 => {}
                _ => journal.not_applied(ticket),
            }
        }
        let put = |id: &u64| ReceivedPut { revision: *id, key: "k".into(), op: Some(*id) };
        let streams: Vec<_> = streams
            .iter()
            .map(|(ids, gap)| PutStream { puts: ids.iter().map(put).collect(), follows_gap: *gap })
            .collect();
        check_streams(&streams, &journal.take())
            .err()
            .map(|error| error.to_string())
            .unwrap_or_default()
    }

    #[test]
    fn gap_is_accepted_only_after_a_410() {
        assert_eq!(check(&[(&[1, 2, 3], false), (&[2, 3], true), (&[], true)]), "");
        assert!(check(&[(&[1, 2, 3], false), (&[2, 3], false)]).contains("node-2 missed"));
        assert!(check(&[(&[1, 3], true)]).contains("node-1 missed"));
    }

    #[test]
    fn phantoms_duplicates_and_disagreement_are_detected() {
        assert!(check(&[(&[1, 2, 4], false)]).contains("was not applied"));
        assert!(check(&[(&[1, 2, 2], false)]).contains("twice"));
        assert!(check(&[(&[2, 1], false)]).contains("out of order"));
        assert!(check(&[(&[1, 2, 3], false), (&[1, 2], false)]).contains("disagrees"));
    }
}
