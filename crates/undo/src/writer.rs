//! Writes the planned copies of one page to the server. Most entries are written in batches. A
//! paged collection, whose elements are stored outside its entry, and a hash with field TTLs need
//! append requests.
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
        let mut collections = Vec::new();
        for copy in copies {
            if copy.destination_exists && !self.mode.overwrites {
                copy.count_as_kept(self.report);
            } else if self.mode.is_dry_run {
                copy.count_as_copied(self.report);
            } else if copy.is_paged_collection() || uses_field_ttls(&copy.entry) {
                collections.push(copy);
            } else {
                batch.add(copy, self.report).await?;
            }
        }

        batch.flush(self.report).await?;
        self.copy_collections(&collections).await
    }

    /// Copies the collections that a batch cannot store. The appends of one round are concurrent, so
    /// they share requests and syncs.
    async fn copy_collections(&mut self, mut remaining: &[&KeyCopy]) -> anyhow::Result<()> {
        while !remaining.is_empty() {
            let (round, rest) = remaining.split_at(self.round_length(remaining));
            remaining = rest;
            let results = join_all(round.iter().map(|copy| self.copy_with_appends(copy))).await;

            // Even after an error, the report must count the keys that were copied.
            let mut outcome = Ok(());
            for (copy, result) in round.iter().zip(results) {
                outcome = outcome.and(self.record_collection(copy, result));
            }
            outcome?;
        }
        Ok(())
    }

    /// Returns how many of these collections to copy at once. They hold no more data than a batch.
    fn round_length(&self, copies: &[&KeyCopy]) -> usize {
        let mut bytes = 0;
        let fitting = copies.iter().take(self.target.write_window()).take_while(|copy| {
            bytes += copy.estimated_bytes();
            bytes <= IMPORT_BATCH_BYTES_MAX as u64
        });
        fitting.count().max(1)
    }

    async fn copy_with_appends(&self, copy: &KeyCopy) -> anyhow::Result<CollectionCopyOutcome> {
        let KeyCopy { entry: head, to, .. } = copy;
        let overwrites = self.mode.overwrites;

        if uses_field_ttls(head) {
            HashCopy { source: self.source, head, client: self.target, to, overwrites }.run().await
        } else {
            copy_collection(self.source, head, self.target, to, overwrites).await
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
