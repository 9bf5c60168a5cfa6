//! Checks that a multi-key history is strictly serializable. No search is needed because revisions
//! define the commit order. The check verifies that this order explains every snapshot and
//! condition, and that it is consistent with real time. It works only on the recorded history.
//!
//! A transaction without a response counts as committed if a snapshot shows its value. Otherwise it
//! is ignored.

use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(super) struct TransactionHistory {
    /// A transaction's index serves as both its ID and the value that it writes.
    pub(super) transactions: Vec<RecordedTransaction>,
    pub(super) snapshots: Vec<ReadSnapshot>,
}

#[derive(Debug, Clone)]
pub(super) struct RecordedTransaction {
    pub(super) invoked: u64,
    pub(super) writes: Vec<usize>,
    /// The keys and the revisions that they must have. Revision 0 means that the key must not
    /// exist.
    pub(super) conditions: Vec<(usize, u64)>,
    pub(super) outcome: TransactionOutcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TransactionOutcome {
    Committed { revision: u64, returned: u64 },
    Aborted,
    Unknown,
}

/// One read of all keys.
#[derive(Debug, Clone)]
pub(super) struct ReadSnapshot {
    pub(super) invoked: u64,
    pub(super) returned: u64,
    pub(super) versions: Vec<KeyVersion>,
}

/// The state of a key. The default value represents a missing key.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct KeyVersion {
    pub(super) revision: u64,
    pub(super) writer: Option<usize>,
}

/// Maps revisions to the IDs of committed transactions.
type CommitsByRevision = BTreeMap<u64, usize>;

impl TransactionHistory {
    pub(super) fn anomalies(&self) -> Vec<String> {
        let mut anomalies = Vec::new();
        let commits = self.commits(&mut anomalies);
        // Collect the time and highest revision of each response, to determine what clients knew at
        // any point in time.
        let acknowledged =
            self.transactions.iter().filter_map(|transaction| match transaction.outcome {
                TransactionOutcome::Committed { revision, returned } => Some((returned, revision)),
                TransactionOutcome::Aborted | TransactionOutcome::Unknown => None,
            });
        let responses: Vec<_> = acknowledged
            .chain(self.snapshots.iter().map(|snapshot| (snapshot.returned, snapshot.revision())))
            .collect();
        let known_at = |time: u64| {
            responses
                .iter()
                .filter(|(returned, _)| *returned < time)
                .map(|(_, revision)| *revision)
                .max()
                .unwrap_or(0)
        };
        for snapshot in &self.snapshots {
            let (revision, known) = (snapshot.revision(), known_at(snapshot.invoked));
            if revision < known {
                anomalies.push(format!(
                    "stale read: a snapshot is at revision {revision}, but revision {known} was \
                     known before it began"
                ));
            }
            for (key, version) in snapshot.versions.iter().enumerate() {
                let latest = self.latest(&commits, key, revision);
                if latest != version.revision {
                    let observed = version.revision;
                    anomalies.push(format!(
                        "fractured read: a snapshot at revision {revision} shows key {key} at \
                         {observed} instead of {latest}"
                    ));
                }
            }
        }
        for (&revision, transaction) in commits
            .iter()
            .filter_map(|(revision, id)| Some((revision, self.transactions.get(*id)?)))
        {
            let known = known_at(transaction.invoked);
            if revision <= known {
                anomalies.push(format!(
                    "a commit got revision {revision}, but revision {known} was known before it \
                     began"
                ));
            }
            for &(key, expected) in &transaction.conditions {
                let latest = self.latest(&commits, key, revision.saturating_sub(1));
                if latest != expected {
                    anomalies.push(format!(
                        "write skew or lost update: commit {revision} required key {key} at \
                         revision {expected}, but it was at {latest}"
                    ));
                }
            }
        }
        anomalies
    }

    fn commits(&self, anomalies: &mut Vec<String>) -> CommitsByRevision {
        let acknowledged =
            self.transactions.iter().enumerate().filter_map(|(id, transaction)| match transaction
                .outcome
            {
                TransactionOutcome::Committed { revision, .. } => {
                    Some(KeyVersion { revision, writer: Some(id) })
                }
                TransactionOutcome::Aborted | TransactionOutcome::Unknown => None,
            });
        let observed = self
            .snapshots
            .iter()
            .flat_map(|snapshot| &snapshot.versions)
            .filter(|version| version.revision > 0)
            .copied();
        let (mut commits, mut revisions) = (CommitsByRevision::new(), BTreeMap::new());
        for KeyVersion { revision, writer } in acknowledged.chain(observed) {
            let may_commit = |id: &usize| {
                self.transactions
                    .get(*id)
                    .is_some_and(|transaction| transaction.outcome != TransactionOutcome::Aborted)
            };
            let Some(id) = writer.filter(may_commit) else {
                anomalies.push(format!(
                    "aborted read: revision {revision} has the value of transaction {writer:?}, \
                     which was rejected or never sent"
                ));
                continue;
            };
            if *commits.entry(revision).or_insert(id) != id
                || *revisions.entry(id).or_insert(revision) != revision
            {
                anomalies.push(format!(
                    "revision {revision} and transaction {id} do not map one-to-one"
                ));
            }
        }
        commits
    }

    /// Returns the revision of `key` after all commits up to `revision`.
    fn latest(&self, commits: &CommitsByRevision, key: usize, revision: u64) -> u64 {
        let writes = |id: usize| {
            self.transactions.get(id).is_some_and(|transaction| transaction.writes.contains(&key))
        };
        commits
            .range(..=revision)
            .rev()
            .find(|(_, id)| writes(**id))
            .map_or(0, |(revision, _)| *revision)
    }
}

impl ReadSnapshot {
    /// Returns the revision of the last commit before the snapshot. This is the highest revision of
    /// any key in the snapshot, because every commit writes a key.
    fn revision(&self) -> u64 {
        self.versions.iter().map(|version| version.revision).max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a committed transaction that runs from time 0 to time 10.
    fn committed(
        revision: u64,
        writes: &[usize],
        conditions: &[(usize, u64)],
    ) -> RecordedTransaction {
        let outcome = TransactionOutcome::Committed { revision, returned: 10 };
        RecordedTransaction {
            invoked: 0,
            writes: writes.to_vec(),
            conditions: conditions.to_vec(),
            outcome,
        }
    }

    /// Returns a snapshot with the given revisions, assuming that transaction `n` has revision
    /// `n + 1`.
    fn snapshot(invoked: u64, revisions: [usize; 2]) -> ReadSnapshot {
        let version = |revision: usize| KeyVersion {
            revision: revision as u64,
            writer: revision.checked_sub(1),
        };
        ReadSnapshot { invoked, returned: invoked + 5, versions: revisions.map(version).to_vec() }
    }

    fn anomalies(transactions: &[RecordedTransaction], snapshots: &[ReadSnapshot]) -> String {
        TransactionHistory { transactions: transactions.to_vec(), snapshots: snapshots.to_vec() }
            .anomalies()
            .join("; ")
    }

    #[test]
    fn serial_history_passes_despite_a_lost_response() {
        let pending = RecordedTransaction {
            outcome: TransactionOutcome::Unknown,
            ..committed(2, &[1], &[(0, 1)])
        };
        let transactions = [committed(1, &[0, 1], &[(0, 0)]), pending];
        assert_eq!(
            anomalies(
                &transactions,
                &[snapshot(1, [0, 0]), snapshot(11, [1, 1]), snapshot(20, [1, 2])]
            ),
            ""
        );
    }

    #[test]
    fn each_anomaly_is_reported_by_name() {
        let (both, separate) =
            ([committed(1, &[0, 1], &[])], [committed(1, &[0], &[]), committed(2, &[1], &[])]);
        let skew = [committed(1, &[0], &[(1, 0)]), committed(2, &[1], &[(0, 0)])];
        let aborted = [RecordedTransaction {
            outcome: TransactionOutcome::Aborted,
            ..committed(1, &[0, 1], &[])
        }];
        let late = [
            RecordedTransaction { invoked: 11, ..committed(1, &[0], &[]) },
            committed(2, &[1], &[]),
        ];
        for (found, expected) in [
            (anomalies(&both, &[snapshot(1, [1, 0])]), "fractured read"),
            (anomalies(&separate, &[snapshot(1, [1, 0]), snapshot(1, [0, 2])]), "fractured read"),
            (anomalies(&both, &[snapshot(11, [0, 0])]), "stale read"),
            (anomalies(&skew, &[]), "write skew"),
            (anomalies(&aborted, &[snapshot(1, [1, 1])]), "aborted read"),
            (anomalies(&late, &[]), "a commit got revision 1"),
            (
                anomalies(&[committed(1, &[0], &[]), committed(1, &[1], &[])], &[]),
                "do not map one-to-one",
            ),
        ] {
            assert!(found.contains(expected), "expected {expected:?}, found {found:?}");
        }
    }
}
