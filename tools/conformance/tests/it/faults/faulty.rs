//! A `Store` wrapper that introduces one deliberate fault.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use kvstore_conformance::START;
use kvstore_embedded::open_memory;
use kvstore_storage::{
    Budget, BusyKeys, ChangeFeed, ClusterNode, KeyTurn, LastWrites, Maintenance, ManualClock,
    NO_LAST_WRITES, NodePresence, RejectionReason, ReservedRead, Shards, SkippedTime, SnapshotKind,
    SpaceClass, Store, StoreError, StoreSnapshot, StoreStatus,
};
use kvstore_types::{
    Applied, Condition, Consistency, Entry, Header, Item, Key, Kind, Mutation, Outcome, Page,
    Projection, RangeQuery, RestoreBatch, RestoreOutcome, Revision, Timestamp, WriteBatch,
};
use tokio::sync::Mutex;

use super::store_fault::StoreFault;

pub(super) struct StoreWithFault {
    fault: StoreFault,
    inner: Arc<dyn Store>,
    writes: AtomicUsize,
    first_reads: Mutex<HashMap<Key, Option<Entry>>>,
    remembered: Mutex<HashMap<String, Outcome>>,
    /// Serializes writes while a batch is only partly visible.
    partial_batch_lock: Mutex<()>,
}

impl StoreWithFault {
    pub(super) fn on(clock: Arc<ManualClock>, fault: StoreFault) -> Self {
        let inner = open_memory(clock, None).expect("a thread for the committer");
        let (first_reads, remembered, partial_batch_lock) =
            (Mutex::default(), Mutex::default(), Mutex::default());
        Self {
            fault,
            inner,
            writes: AtomicUsize::new(0),
            first_reads,
            remembered,
            partial_batch_lock,
        }
    }

    fn has(&self, fault: StoreFault) -> bool {
        self.fault == fault
    }

    /// Lets the case's writers run between two steps that a correct store performs atomically.
    async fn yield_to_writers(&self) {
        let before = self.inner.applied_revision();
        for _ in 0..2_000 {
            if self.inner.applied_revision() != before {
                return;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Returns the items as the faulty store misinterprets them.
    async fn distort_items(&self, items: &[Item]) -> Result<Vec<Item>, StoreError> {
        let mut distorted = items.to_vec();
        for item in &mut distorted {
            let current = self
                .inner
                .read(&item.key, Projection::Header, Consistency::Linearizable)
                .await?
                .map(|entry| entry.header);
            if self.has(StoreFault::IgnoresConditions)
                || self.has(StoreFault::ChecksConditionsBeforeOrdering)
            {
                item.condition = None;
            }
            // With this fault, the store reports versions as revisions. Let the condition pass
            // whenever the version matches, even if the key was recreated.
            if self.has(StoreFault::UsesTheVersionAsRevision)
                && let (Some(Condition::Revision(expected)), Some(header)) =
                    (item.condition, current)
                && expected.0 == header.version
            {
                item.condition = Some(Condition::Revision(header.revision));
            }
            if self.has(StoreFault::WritesWhatItChecks)
                && item.mutation == Mutation::Check
                && let Some(entry) =
                    self.inner.read(&item.key, Projection::Full, Consistency::Linearizable).await?
            {
                item.mutation = Mutation::Update { value: entry.value.unwrap_or_default().into() };
            }
            if let Mutation::Put { ttl, .. } = &mut item.mutation {
                if self.has(StoreFault::IgnoresTtls) {
                    *ttl = None;
                }
                if self.has(StoreFault::KeepsAnEarlierExpiry)
                    && let (None, Some(header)) = (&ttl, current)
                    && let Some(at) = header.expires_at
                {
                    let left = (at.as_micros() - header.updated_at.as_micros()) / 1_000_000;
                    *ttl = kvstore_types::Ttl::from_seconds(u64::try_from(left).unwrap_or(1)).ok();
                }
            }
        }
        Ok(distorted)
    }

    async fn condition_fails_now(&self, items: &[Item]) -> Result<bool, StoreError> {
        for item in items {
            let current =
                self.inner.read(&item.key, Projection::Header, Consistency::Linearizable).await?;
            let holds = item.condition.is_none_or(|condition| {
                condition.holds(current.as_ref().map(|entry| &entry.header))
            });
            if !holds {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Writes each item as a separate batch, but returns the outcome of a single batch.
    async fn write_separately(&self, batch: &WriteBatch) -> Result<Outcome, StoreError> {
        let mut combined: Option<Applied> = None;
        for item in batch.items() {
            match self.inner.write(Arc::new(WriteBatch::one(item.clone(), None))).await? {
                Outcome::Applied(result) => match &mut combined {
                    None => combined = Some(result),
                    Some(all) => all.items.extend(result.items),
                },
                Outcome::Unchanged => {}
                other => return Ok(other),
            }
            self.yield_if_showing_partial_batches().await;
        }
        Ok(combined.map_or(Outcome::Unchanged, Outcome::Applied))
    }

    async fn yield_if_showing_partial_batches(&self) {
        if self.has(StoreFault::ShowsHalfABatch) {
            for _ in 0..20 {
                tokio::task::yield_now().await;
            }
        }
    }

    async fn write_distorted(&self, batch: &Arc<WriteBatch>) -> Result<Outcome, StoreError> {
        let _one_at_a_time = if self.has(StoreFault::ShowsHalfABatch) {
            Some(self.partial_batch_lock.lock().await)
        } else {
            None
        };
        if self.has(StoreFault::ChecksConditionsBeforeOrdering) {
            if self.condition_fails_now(batch.items()).await? {
                return self.inner.write(Arc::clone(batch)).await;
            }
            tokio::task::yield_now().await;
        }
        let items = self.distort_items(batch.items()).await?;
        let idempotency = batch
            .idempotency()
            .filter(|_| !self.has(StoreFault::IgnoresIdempotencyKeys))
            .map(|(key, _)| key.clone());
        let distorted = Arc::new(
            WriteBatch::new(items, idempotency)
                .expect("the batch should be as valid as the original"),
        );
        let is_split = self.has(StoreFault::SplitsBatches) || self.has(StoreFault::ShowsHalfABatch);
        let outcome = if is_split && distorted.items().len() > 1 {
            self.write_separately(&distorted).await?
        } else {
            self.inner.write(distorted).await?
        };
        Ok(match outcome {
            Outcome::Applied(result) => Outcome::Applied(self.fault.distort_applied(result)),
            Outcome::ConditionFailed(mut failed) => {
                if self.has(StoreFault::ReportsOnlyOneFailedItem) {
                    failed.truncate(1);
                }
                for current in failed.iter_mut().filter_map(|item| item.current.as_mut()) {
                    self.fault.distort_header(current);
                }
                Outcome::ConditionFailed(failed)
            }
            Outcome::Unchanged if self.has(StoreFault::AppliesDeletesOfMissingKeys) => {
                let item = kvstore_types::ItemOutcome { kind: Kind::Missing, header: None };
                let items = vec![item; batch.items().len()];
                Outcome::Applied(Applied {
                    revision: self.inner.applied_revision(),
                    stamp: START,
                    items,
                    values: Vec::new(),
                    replayed: false,
                })
            }
            other => other,
        })
    }

    /// Acknowledges a put without applying it.
    async fn drop_put(&self, batch: &WriteBatch) -> Result<Option<Outcome>, StoreError> {
        let [Item { key, mutation: Mutation::Put { value, .. }, condition: None }] = batch.items()
        else {
            return Ok(None);
        };
        if !self.has(StoreFault::DropsEveryThirdPut)
            || !self.writes.fetch_add(1, Ordering::SeqCst).is_multiple_of(3)
        {
            return Ok(None);
        }
        let Some(entry) =
            self.inner.read(key, Projection::Header, Consistency::Linearizable).await?
        else {
            return Ok(None);
        };
        let (revision, stamp) =
            (self.inner.applied_revision().next(), entry.header.updated_at.next());
        let version = entry.header.version + 1;
        let header = Header {
            version,
            revision,
            updated_at: stamp,
            value_len: value.len() as u64,
            ..entry.header
        };
        let items = vec![kvstore_types::ItemOutcome { kind: Kind::Updated, header: Some(header) }];
        Ok(Some(Outcome::Applied(Applied {
            revision,
            stamp,
            items,
            values: Vec::new(),
            replayed: false,
        })))
    }

    fn request_id(batch: &WriteBatch) -> Option<String> {
        batch.idempotency().map(|(key, hash)| format!("{} {:?}", key.as_str(), hash.0))
    }

    async fn remembered(&self, batch: &WriteBatch) -> Option<Outcome> {
        let outcome = self.remembered.lock().await.get(&Self::request_id(batch)?).cloned();
        match outcome? {
            Outcome::Applied(result) => {
                Some(Outcome::Applied(Applied { replayed: true, ..result }))
            }
            other => Some(other),
        }
    }

    async fn remember(&self, batch: &WriteBatch, outcome: &Outcome) {
        let applied = matches!(outcome, Outcome::Applied(_));
        if let Some(name) = Self::request_id(batch)
            && ((self.has(StoreFault::RemembersFailures) && !applied)
                || (self.has(StoreFault::RemembersForever) && applied))
        {
            self.remembered.lock().await.insert(name, outcome.clone());
        }
    }
}

#[async_trait]
impl Store for StoreWithFault {
    async fn read(
        &self,
        key: &Key,
        projection: Projection,
        consistency: Consistency,
    ) -> Result<Option<Entry>, StoreError> {
        let entry = self
            .inner
            .read(key, projection, consistency)
            .await?
            .map(|entry| self.fault.distort_entry(entry, projection));
        if self.has(StoreFault::ServesStaleReads) && projection == Projection::Full {
            return Ok(self.first_reads.lock().await.entry(key.clone()).or_insert(entry).clone());
        }
        Ok(entry)
    }

    async fn read_values_and_headers(
        &self,
        keys: &[Key],
        _: usize,
        consistency: Consistency,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        if self.has(StoreFault::ReadsManyOneByOne) {
            let mut found = Vec::new();
            for key in keys {
                found.push(self.inner.read(key, Projection::Full, consistency).await?);
                self.yield_to_writers().await;
            }
            return Ok(ReservedRead {
                value: found,
                reservation: Budget::default().empty_reservation(),
            });
        }
        let mut keys = keys.to_vec();
        if self.has(StoreFault::SortsMultiKeyReads) {
            keys.sort();
        }
        let ReservedRead { value: found, reservation: inner_reservation } =
            self.inner.read_many(&keys, consistency).await?;
        let value = found
            .into_iter()
            .map(|entry| entry.map(|entry| self.fault.distort_entry(entry, Projection::Full)))
            .collect();
        Ok(ReservedRead { value, reservation: inner_reservation })
    }

    async fn read_range(
        &self,
        scan: &RangeQuery,
        consistency: Consistency,
    ) -> Result<ReservedRead<Page>, StoreError> {
        let ReservedRead { value: mut page, reservation: inner_reservation } =
            self.inner.read_range(scan, consistency).await?;
        let mut joins = self.has(StoreFault::JoinsPages);
        while (std::mem::take(&mut joins)
            || (self.has(StoreFault::IgnoresTheScanLimit) && page.entries.len() < scan.limit))
            && let Some(next) = page.next.take()
        {
            let more = self
                .inner
                .read_range(&RangeQuery { after: Some(next), ..scan.clone() }, consistency)
                .await?
                .value;
            page.entries.extend(more.entries);
            page.next = more.next;
        }
        if self.has(StoreFault::ScansKeyByKey) {
            self.yield_to_writers().await;
            let mut entries = Vec::new();
            for entry in page.entries {
                entries.extend(self.inner.read(&entry.key, scan.projection, consistency).await?);
            }
            page.entries = entries;
        }
        page.entries = page
            .entries
            .into_iter()
            .map(|entry| self.fault.distort_entry(entry, scan.projection))
            .collect();
        Ok(ReservedRead {
            value: self.fault.distort_page(page, scan),
            reservation: inner_reservation,
        })
    }

    async fn write_as(&self, batch: Arc<WriteBatch>, _: SpaceClass) -> Result<Outcome, StoreError> {
        if let Some(outcome) = self.remembered(&batch).await {
            return Ok(outcome);
        }
        if let Some(outcome) = self.drop_put(&batch).await? {
            return Ok(outcome);
        }
        let outcome = match self.write_distorted(&batch).await {
            Err(error) if self.has(StoreFault::ReportsRejectionsAsUnknown) => {
                return Err(RejectionReason::StoreFailed.outcome_unknown(error));
            }
            outcome => outcome?,
        };
        self.remember(&batch, &outcome).await;
        Ok(outcome)
    }

    fn maintenance(&self) -> Option<&dyn Maintenance> {
        self.inner.maintenance()
    }

    async fn restore(&self, batch: Arc<RestoreBatch>) -> Result<RestoreOutcome, StoreError> {
        if self.has(StoreFault::RestoresAsIfWrittenNow) {
            let items = batch.items().iter().map(|item| Item {
                key: item.key.clone(),
                mutation: Mutation::Put { value: item.value.clone(), ttl: None },
                condition: None,
            });
            self.inner
                .write(Arc::new(
                    WriteBatch::new(items.collect(), None)
                        .expect("the batch should be as valid as the original"),
                ))
                .await?;
            return Ok(RestoreOutcome::Restored { applied: self.inner.applied_revision() });
        }
        self.inner.restore(batch).await
    }

    fn applied_revision(&self) -> Revision {
        self.inner.applied_revision()
    }

    fn capabilities(&self) -> kvstore_storage::StoreCapabilities {
        self.inner.capabilities()
    }

    fn status(&self) -> StoreStatus {
        self.inner.status()
    }

    async fn probe(&self) -> Result<Duration, StoreError> {
        self.inner.probe().await
    }

    async fn shutdown(&self) -> Result<(), StoreError> {
        self.inner.shutdown().await
    }

    async fn failed(&self) -> String {
        self.inner.failed().await
    }

    fn time(&self) -> Option<Timestamp> {
        None
    }

    async fn snapshot(
        &self,
        _: SnapshotKind,
    ) -> Result<Option<Arc<dyn StoreSnapshot>>, StoreError> {
        Ok(None)
    }

    async fn take_turn(&self, _: BusyKeys<'_>) -> Option<Box<dyn KeyTurn>> {
        None
    }

    async fn read_retained(
        &self,
        keys: &[Key],
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        self.read_values_and_headers(keys, 0, Consistency::Linearizable).await
    }

    async fn read_retained_range(
        &self,
        scan: &RangeQuery,
    ) -> Result<ReservedRead<Page>, StoreError> {
        self.read_range(scan, Consistency::Linearizable).await
    }

    async fn read_last_writes(&self, _: &[Key]) -> Result<LastWrites, StoreError> {
        Err(NO_LAST_WRITES)
    }

    fn skipped_time(&self) -> Option<SkippedTime> {
        None
    }

    async fn latest_revision(&self) -> Result<Revision, StoreError> {
        Ok(self.applied_revision())
    }

    async fn reject_waiting_writes(&self) {}

    fn change_feed(&self) -> Option<&dyn ChangeFeed> {
        None
    }

    fn shards(&self) -> Option<&dyn Shards> {
        None
    }

    fn cluster(&self) -> Option<&dyn ClusterNode> {
        None
    }

    fn node_presence(&self) -> Option<&dyn NodePresence> {
        None
    }
}
