//! Writes the planned copies of one page to the server. Each entry is written in one of three ways:
//!
//! - A paged collection, whose elements are stored outside its entry, takes several requests.
//! - A small hash with field TTLs fits in its entry, but needs its own append requests.
//! - All other entries are written in batches.
//!
//! Without `--overwrite`, every write is conditional, so even a key that an application creates
//! during the copy is kept.

use futures_util::future::join_all;
use kvstore_client::{Client, ClientError};
use kvstore_service::Session;
use kvstore_transfer::IMPORT_BATCH_BYTES_MAX;

use crate::{
    batch::BatchWriter,
    collections::{CollectionCopyOutcome, copy_collection},
    expired_fields::uses_field_ttls,
    field_ttls::HashCopy,
    frontend::UndoFrontend,
    key_copy::KeyCopy,
    mode::UndoMode,
    report::UndoReport,
};

pub(crate) struct PageWriter<'a> {
    pub(crate) source: &'a Session<'a>,
    pub(crate) target: &'a Client,
    pub(crate) mode: UndoMode,
    pub(crate) frontend: &'a dyn UndoFrontend,
    pub(crate) report: &'a mut UndoReport,
}

impl PageWriter<'_> {
    pub(crate) async fn write(&mut self, copies: &[KeyCopy]) -> anyhow::Result<()> {
        let mut batch = BatchWriter::new(self.target, self.mode, self.frontend);
        let mut small_hashes = Vec::new();
        for copy in copies {
            if copy.destination_exists && !self.mode.overwrites {
                copy.count_as_kept(self.report);
            } else if self.mode.is_dry_run {
                copy.count_as_copied(self.report);
            } else if copy.is_paged_collection() {
                self.copy_paged_collection(copy).await?;
            } else if uses_field_ttls(&copy.entry) {
                small_hashes.push(copy);
            } else {
                batch.add(copy, self.report).await?;
            }
        }

        batch.flush(self.report).await?;
        self.copy_small_hashes(&small_hashes).await
    }

    async fn copy_paged_collection(&mut self, copy: &KeyCopy) -> anyhow::Result<()> {
        let result = if uses_field_ttls(&copy.entry) {
            self.hash_copy(copy).run().await
        } else {
            let overwrites = self.mode.overwrites;
            copy_collection(self.source, &copy.entry, self.target, &copy.to, overwrites).await
        };
        self.record_collection(copy, result)
    }

    /// Copies small hashes with field TTLs, which a batch cannot store. The appends of one round
    /// are concurrent, so they share requests.
    async fn copy_small_hashes(&mut self, mut remaining: &[&KeyCopy]) -> anyhow::Result<()> {
        while !remaining.is_empty() {
            let (round, rest) = remaining.split_at(self.round_length(remaining));
            remaining = rest;
            let results = join_all(round.iter().map(|copy| self.hash_copy(copy).run())).await;

            // Even after an error, the report must count the keys that were copied.
            let mut outcome = Ok(());
            for (copy, result) in round.iter().zip(results) {
                outcome = outcome.and(self.record_collection(copy, result));
            }
            outcome?;
        }
        Ok(())
    }

    /// Returns how many of these hashes to copy at once. They hold no more data than a batch.
    fn round_length(&self, hashes: &[&KeyCopy]) -> usize {
        let mut bytes = 0;
        let fitting = hashes.iter().take(self.target.write_window()).take_while(|copy| {
            bytes += copy.value().len();
            bytes <= IMPORT_BATCH_BYTES_MAX
        });
        fitting.count().max(1)
    }

    const fn hash_copy<'c>(&'c self, copy: &'c KeyCopy) -> HashCopy<'c> {
        HashCopy {
            source: self.source,
            head: &copy.entry,
            client: self.target,
            to: &copy.to,
            overwrites: self.mode.overwrites,
        }
    }

    fn record_collection(
        &mut self,
        copy: &KeyCopy,
        result: anyhow::Result<CollectionCopyOutcome>,
    ) -> anyhow::Result<()> {
        match result {
            Ok(CollectionCopyOutcome::Copied) => copy.count_as_copied(self.report),
            Ok(CollectionCopyOutcome::Expired) => {}
            Err(error) => {
                // Only an error from the server can be specific to this key. Any other error ends
                // the undo.
                let client_error = error.downcast::<ClientError>()?;
                copy.count_as_rejected(client_error, self.report, self.frontend)?;
            }
        }
        Ok(())
    }
}
