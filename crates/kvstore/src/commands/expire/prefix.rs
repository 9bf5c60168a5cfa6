//! Changes the TTL of all keys with a prefix, for `kvstore expire --prefix`.

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use kvstore_client::{Client, ClientError, Entry, PageQuery, Pages, PatchOptions};
use kvstore_transfer::{ProgressAmount, ProgressTotal, ProgressUnit};
use kvstore_types::{Condition, Expiry, IdempotencyKey};

use crate::{
    client_args::hints::{explain, explain_write},
    error::RequestError,
    terminal::{
        output::counted,
        progress::{ProgressMode, TerminalProgress},
    },
};

const NOT_FOUND: u16 = 404;
const PRECONDITION_FAILED: u16 = 412;

pub(super) struct PrefixExpiry<'a> {
    pub(super) client: &'a Client,
    pub(super) prefix: &'a str,
    pub(super) ttl: Expiry,
    /// Whether keys that already have a TTL are left unchanged.
    pub(super) if_no_ttl: bool,
}

/// The numbers of keys that a change to a prefix has affected.
#[derive(Default)]
pub(super) struct ExpireTotals {
    pub(super) changed: u64,
    /// The keys that another client wrote after they were listed.
    pub(super) skipped: u64,
}

impl PrefixExpiry<'_> {
    pub(super) async fn count_selected(&self) -> anyhow::Result<u64> {
        let mut total = 0;
        let mut pages = self.list_keys();
        while let Some(page) = pages.next_page().await.map_err(explain)? {
            total += page.iter().filter(|entry| self.selects(entry)).count() as u64;
        }
        Ok(total)
    }

    /// Changes the TTL of the selected keys. Each key gets its own write, because a batch would fail
    /// as a whole whenever one of its keys is deleted. The client combines the writes into lists.
    pub(super) async fn change_all(&self, total: u64) -> anyhow::Result<ExpireTotals> {
        let mut totals = ExpireTotals::default();
        let mut progress = TerminalProgress::start(
            ProgressMode::Auto,
            ProgressUnit::Entries,
            ProgressTotal::Items(total),
        );

        if let Err(error) = self.change_pages(&mut totals, &mut progress).await {
            let keys = counted(totals.changed, "key", "keys");
            let message = format!("{error:#}; the command has changed the TTL of {keys}");
            return Err(RequestError::with_message(&error, message));
        }

        progress.end(totals.progress());
        Ok(totals)
    }

    async fn change_pages(
        &self,
        totals: &mut ExpireTotals,
        progress: &mut TerminalProgress,
    ) -> anyhow::Result<()> {
        let mut pages = self.list_keys();
        while let Some(page) = pages.next_page().await.map_err(explain)? {
            let mut selected = page.iter().filter(|entry| self.selects(entry));
            let mut writes = FuturesUnordered::new();
            let mut outcome = Ok(());

            loop {
                // After an error, the running writes still finish, so that they are counted.
                let window = if outcome.is_ok() { self.client.write_window() } else { 0 };
                let free_slots = window.saturating_sub(writes.len());
                writes.extend(selected.by_ref().take(free_slots).map(|it| self.change_one(it)));

                let Some(result) = writes.next().await else { break };
                outcome = outcome.and(totals.count(result));
                progress.update(totals.progress());
            }
            outcome?;
        }
        Ok(())
    }

    async fn change_one(&self, entry: &Entry) -> Result<(), ClientError> {
        // Another client may have set a TTL since the key was listed, and `--if-no-ttl` must not
        // replace that TTL.
        let condition = self.if_no_ttl.then_some(Condition::Revision(entry.revision));
        // The text is always a valid key.
        let idempotency = IdempotencyKey::new(&format!("{:032x}", rand::random::<u128>())).ok();

        self.client.set_expiry(&entry.key, self.ttl, &PatchOptions { condition, idempotency }).await
    }

    fn list_keys(&self) -> Pages {
        let prefix = Some(self.prefix.to_owned());
        self.client.pages(&PageQuery { prefix, keys_only: true, ..PageQuery::default() })
    }

    const fn selects(&self, entry: &Entry) -> bool {
        if self.if_no_ttl { entry.expires_at.is_none() } else { true }
    }
}

impl ExpireTotals {
    /// Counts the outcome of one request. Fails for an error that concerns more than that key.
    fn count(&mut self, result: Result<(), ClientError>) -> anyhow::Result<()> {
        let Err(error) = result else {
            self.changed += 1;
            return Ok(());
        };

        match error.status() {
            // The key was deleted or expired after it was listed.
            Some(NOT_FOUND) => {}
            Some(PRECONDITION_FAILED) => self.skipped += 1,
            _ => return Err(explain_write(error)),
        }
        Ok(())
    }

    fn progress(&self) -> ProgressAmount {
        ProgressAmount { entries: self.changed, bytes: 0 }
    }
}
