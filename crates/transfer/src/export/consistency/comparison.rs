//! Compares the observed revisions of a range with the ledger of its export.
//!
//! A key whose revision differs is a *suspect*. It may still have the exported content, because an
//! expiry removes a key, and because the deletion of expired fields is a write. The suspects are
//! therefore read again, and compared by their fingerprints.
//!
//! That read is later than the observation, so it could find a value that has changed and changed
//! back. A suspect with the same content is therefore *unsettled* until the next comparison observes
//! the same revision. This does not apply if some of its exported fields have expired, because the
//! server may keep writing such a hash.

use std::collections::HashMap;

use futures_util::future::try_join_all;
use kvstore_types::{Key, Revision};

use super::{
    fingerprint::Fingerprint,
    ledger::{Ledger, LedgerRecord, RecordSource},
    range::{ExportedRange, ObservedRevisions},
};
use crate::limits::{EXPORT_CHECK_READS_MAX, EXPORT_SUSPECT_DEADLINES_MAX};

pub(super) enum Verdict {
    Same,
    Changed(Key),
    /// No key differs, but this one and maybe others need another comparison.
    Unsettled(Key),
}

pub(super) struct Comparison<'a> {
    range: &'a ExportedRange,
    /// The revisions of the unsettled keys of earlier comparisons.
    settled: HashMap<Key, Revision>,
    /// The suspects that wait to be read, and their observed revisions.
    suspects: Vec<(LedgerRecord, Option<Revision>)>,
    /// The number of waiting suspects that exist, and so need a request.
    suspect_reads: usize,
    suspect_deadlines: usize,
    verdict: Verdict,
}

impl<'a> Comparison<'a> {
    pub(super) fn new(range: &'a ExportedRange) -> Self {
        Self {
            range,
            settled: HashMap::new(),
            suspects: Vec::new(),
            suspect_reads: 0,
            suspect_deadlines: 0,
            verdict: Verdict::Same,
        }
    }

    /// Makes one comparison, which ends soon after the first changed key.
    pub(super) async fn run(
        &mut self,
        mut observed: ObservedRevisions<'_>,
        ledger: &mut Ledger,
    ) -> anyhow::Result<Verdict> {
        // The observed revisions of the deferred keys that were written after their listing.
        let mut deferred_keys = HashMap::new();

        let mut offset = 0;
        while !self.has_found_change()
            && let Some(records) = ledger.read_block(&mut offset)?
        {
            for record in records {
                if record.source == RecordSource::CollectionPass {
                    if let Some(revision) = deferred_keys.remove(&record.key)
                        && revision != record.revision
                    {
                        self.add_suspect(record, revision).await?;
                    }
                    continue;
                }

                self.add_new_keys(&mut observed, Some(&record.key)).await?;
                let revision = match observed.next_if(|key| *key == record.key).await? {
                    Some((_, revision)) => revision,
                    None if observed.has_all_keys() => None,
                    None => record.revision,
                };
                if revision == record.revision {
                    continue;
                }

                if record.source == RecordSource::Deferral {
                    deferred_keys.insert(record.key, revision);
                } else {
                    self.add_suspect(record, revision).await?;
                }
            }
            // A signal must be able to interrupt a long ledger.
            tokio::task::yield_now().await;
        }

        self.add_new_keys(&mut observed, None).await?;
        self.check_suspects().await?;
        Ok(std::mem::replace(&mut self.verdict, Verdict::Same))
    }

    const fn has_found_change(&self) -> bool {
        matches!(self.verdict, Verdict::Changed(_))
    }

    /// Adds the observed keys before the next exported key, or all that remain.
    async fn add_new_keys(
        &mut self,
        observed: &mut ObservedRevisions<'_>,
        next_exported: Option<&Key>,
    ) -> anyhow::Result<()> {
        let is_new = |key: &Key| next_exported.is_none_or(|exported| key < exported);
        while !self.has_found_change()
            && let Some((key, revision)) = observed.next_if(is_new).await?
        {
            if revision.is_some() {
                self.add_suspect(LedgerRecord::of_missing(key), revision).await?;
            }
        }
        Ok(())
    }

    async fn add_suspect(
        &mut self,
        record: LedgerRecord,
        revision: Option<Revision>,
    ) -> anyhow::Result<()> {
        let is_settled = revision.is_some() && self.settled.get(&record.key) == revision.as_ref();
        if is_settled || self.has_found_change() {
            return Ok(());
        }

        self.suspect_reads += usize::from(revision.is_some());
        self.suspect_deadlines += record.fingerprint.deadlines();
        self.suspects.push((record, revision));

        if self.suspect_reads >= EXPORT_CHECK_READS_MAX
            || self.suspect_deadlines >= EXPORT_SUSPECT_DEADLINES_MAX
        {
            self.check_suspects().await?;
        }
        Ok(())
    }

    /// Reads the waiting suspects concurrently, and updates the verdict.
    async fn check_suspects(&mut self) -> anyhow::Result<()> {
        let suspects = std::mem::take(&mut self.suspects);
        self.suspect_reads = 0;
        self.suspect_deadlines = 0;
        if suspects.is_empty() {
            return Ok(());
        }

        let range = self.range;
        let reads = suspects.iter().map(async |(record, revision)| match revision {
            Some(_) => range.fingerprint(&record.key, record.form).await,
            None => Ok(Fingerprint::default()),
        });
        let fingerprints = try_join_all(reads).await?;
        // Anything that those reads have found expired has a deadline before this time.
        let now = range.server_time().await?;

        for ((record, revision), present) in suspects.into_iter().zip(fingerprints) {
            if !record.fingerprint.equals_after(&present, now) {
                self.verdict = Verdict::Changed(record.key);
                return Ok(());
            }

            if let Some(revision) = revision
                && !record.fingerprint.has_expiry_until(now)
            {
                self.settled.insert(record.key.clone(), revision);
                self.verdict = Verdict::Unsettled(record.key);
            }
        }
        Ok(())
    }
}
