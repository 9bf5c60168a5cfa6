//! The audit line of a bulk delete, which has the prefix and the revision that `kvstore undo` needs.

use std::net::SocketAddr;

use kvstore_types::{ItemOutcome, Key, KeyRange, Kind, Revision, WriteBatch};

use crate::Caller;

/// Collects the batches of one deletion. The line is written when this value is dropped, so that a
/// deletion that fails halfway is logged too.
pub struct DeletionAudit {
    by: String,
    client: Option<SocketAddr>,
    command: &'static str,
    /// A prefix of all deleted keys.
    prefix: Option<String>,
    deleted: usize,
    undo_at: Option<u64>,
}

impl DeletionAudit {
    /// Without a `range`, the line has the longest prefix that the deleted keys share.
    #[must_use]
    pub fn new(
        caller: &Caller,
        client: Option<SocketAddr>,
        command: &'static str,
        range: Option<&KeyRange>,
    ) -> Self {
        let prefix = range.map(|range| {
            let mut prefix = range.lower_text().to_owned();
            while !range.lies_within(&prefix) && prefix.pop().is_some() {}
            prefix
        });
        Self { by: caller.name().into(), client, command, prefix, deleted: 0, undo_at: None }
    }

    /// Records a key that was deleted at `revision`.
    pub fn add(&mut self, key: &Key, revision: Revision) {
        self.deleted += 1;
        self.undo_at.get_or_insert(revision.0.saturating_sub(1));
        let prefix = self.prefix.get_or_insert_with(|| key.as_str().into());
        while !key.as_str().starts_with(&**prefix) {
            prefix.pop();
        }
    }

    pub(crate) fn add_batch(
        &mut self,
        batch: &WriteBatch,
        outcomes: &[ItemOutcome],
        revision: Revision,
    ) {
        for (item, outcome) in batch.items().iter().zip(outcomes) {
            if outcome.kind == Kind::Deleted {
                self.add(&item.key, revision);
            }
        }
    }

    #[must_use]
    pub const fn deleted(&self) -> usize {
        self.deleted
    }
}

impl Drop for DeletionAudit {
    fn drop(&mut self) {
        tracing::info!(
            by = self.by,
            client = self.client.map(tracing::field::display),
            command = self.command,
            deleted = self.deleted,
            prefix = self.prefix,
            undo_at = self.undo_at,
            "deleted a range of keys"
        );
    }
}
