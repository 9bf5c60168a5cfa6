//! Updates a node's token cache after a read of the access document. If that read was stale, the
//! document may lack revocations.

use std::time::{Duration, Instant};

use kvstore_types::Timestamp;

use super::{
    CACHE_TTL, TokenCache,
    access_document::AccessDocument,
    table::{TableState, TokenTable},
};

impl TokenCache {
    /// Updates the cache from a reliable read. Callers whose tokens were removed or changed are
    /// revoked. The loop repeats only if another thread has replaced the table in the meantime.
    pub(crate) fn update(&self, document: &AccessDocument, now: Timestamp) {
        loop {
            let before = self.table.load_full();
            let table = TokenTable::confirmed(document, now, Instant::now() + CACHE_TTL, &before);
            if self.try_replace(&before, table) {
                return;
            }
        }
    }

    /// Updates the cache from a stale read, whose tokens may only read the metrics.
    pub(crate) fn update_from_stale(&self, document: &AccessDocument, now: Timestamp) {
        let before = self.table.load_full();
        let is_empty = document.tokens.is_empty();

        let state = match before.state {
            // Only a node without a root token trusts an empty document. A node with a root token
            // may be about to receive the tokens from the cluster that it joins.
            TableState::NotRead | TableState::NeverReadable if is_empty && !self.has_root() => {
                return self.update(document, now);
            }
            TableState::NotRead | TableState::NeverReadable | TableState::Unconfirmed => {
                TableState::Unconfirmed
            }
            // The store must not stay open to everyone once the document has tokens.
            TableState::Confirmed { has_tokens: false, .. } if !is_empty => TableState::Outdated,
            // Any other confirmed table is better than a stale document.
            TableState::Confirmed { .. } => return,
            TableState::Outdated => TableState::Outdated,
        };
        self.try_replace(&before, TokenTable::metrics_only(state, document.tokens.iter()));
    }

    /// Keeps a cache that has not expired valid for at least `duration`.
    pub(crate) fn keep_for(&self, duration: Duration) {
        let table = self.table.load_full();
        let TableState::Confirmed { valid_until, has_tokens } = table.state else { return };

        let now = Instant::now();
        let new_expiry = now + duration;
        if now <= valid_until && valid_until < new_expiry {
            let state = TableState::Confirmed { valid_until: new_expiry, has_tokens };
            self.try_replace(&table, TokenTable { state, ..(*table).clone() });
        }
    }

    /// Records that the document could not be read. A recently cached document remains valid.
    pub(crate) fn record_read_failure(&self) {
        let table = self.table.load_full();
        if table.state == TableState::NotRead {
            self.try_replace(
                &table,
                TokenTable { state: TableState::NeverReadable, ..TokenTable::default() },
            );
        }
        self.invalidate_if_expired();
    }
}
