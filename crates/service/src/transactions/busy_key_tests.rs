//! Tests the series of groups on busy keys, one commit at a time.

use std::sync::Arc;

use futures_util::future::join_all;
use kvstore_storage::{Budget, RejectionReason, StoreError, TimeLimits};
use kvstore_structures::{
    Caller, Collection, TransactionValue, TransactionView, ViewError, part_keys::is_part,
};
use kvstore_types::{CollectionKind, Consistency, Key, Projection};
use tokio::{sync::mpsc, task::JoinHandle};

use super::test_store::{SteppedStore, SteppedWrite, StoreKind};
use crate::{
    Service, ServiceLimits, TransactionSpec,
    scheduler::{Scheduler, transaction::SchedulingMode},
};

type TransactionHandle = JoinHandle<Option<usize>>;

struct BusyFixture {
    store: Arc<SteppedStore>,
    writes: mpsc::UnboundedReceiver<SteppedWrite>,
    transactions: Arc<Scheduler>,
}

fn key(name: &str) -> Key {
    Key::new(name).unwrap()
}

fn length(view: &mut TransactionView, key: &Key) -> Result<usize, ViewError> {
    Ok(view.get(key, Projection::Full)?.map_or(0, |value| value.bytes.len()))
}

/// Makes a value one byte longer, and returns the new length.
fn append(view: &mut TransactionView, key: &Key) -> Result<usize, ViewError> {
    let length = length(view, key)? + 1;
    let bytes = vec![b'x'; length].into();
    view.put(key, TransactionValue { bytes, ..TransactionValue::default() }).map(|()| length)
}

/// Adds 50 members to a set, which makes it paged. Returns the number of members that it then finds.
fn grow_set(view: &mut TransactionView, key: &Key) -> Result<usize, ViewError> {
    let mut set = Collection::open(view, key.clone(), CollectionKind::Set)?;
    for number in set.len()..set.len() + 50 {
        set.add_member(view, format!("{number:0100}").into())?;
    }
    set.save(view)?;
    count_members(view, key)
}

fn count_members(view: &mut TransactionView, key: &Key) -> Result<usize, ViewError> {
    let (set, mut found) = (Collection::open(view, key.clone(), CollectionKind::Set)?, 0);
    set.visit(view, 0..set.len(), false, |_, _| {
        found += 1;
        Ok::<_, ViewError>(true)
    })?;
    Ok(found)
}

fn service(store: Arc<dyn kvstore_storage::Store>) -> Service {
    let limits = ServiceLimits { time: TimeLimits::LONG, ..ServiceLimits::default() };
    Service::new(store, Budget::default(), limits)
}

/// Returns the keys of a write, and the number of its transactions.
fn summary(write: &SteppedWrite) -> String {
    let keys = write.batch.items().iter().map(|item| item.key.as_str());
    format!("{}: {}", Vec::from_iter(keys).join(" "), write.batch.request_count())
}

async fn results(transactions: impl IntoIterator<Item = TransactionHandle>) -> Vec<Option<usize>> {
    join_all(transactions).await.into_iter().map(Result::unwrap).collect()
}

impl BusyFixture {
    fn new(kind: StoreKind) -> Self {
        let (store, writes) = SteppedStore::new(kind);
        Self { transactions: service(store.clone()).scheduler, store, writes }
    }

    /// Submits a transaction, and returns once it is queued. It declares all the keys and uses the
    /// first one.
    async fn submit(
        &self,
        names: &str,
        mode: SchedulingMode,
        body: fn(&mut TransactionView, &Key) -> Result<usize, ViewError>,
    ) -> TransactionHandle {
        let keys = Vec::from_iter(names.split(' ').map(key));
        let spec = TransactionSpec::new(Arc::clone(Caller::unrestricted()), keys.clone());
        let (transactions, (queued, is_queued)) =
            (self.transactions.clone(), tokio::sync::oneshot::channel());
        let transaction = tokio::spawn(async move {
            let result = transactions.run(spec, mode, move |view| body(view, &keys[0]));
            queued.send(()).unwrap();
            result.await.ok().map(|result| result.unwrap().unwrap())
        });
        is_queued.await.unwrap();
        transaction
    }

    async fn append_to_each(&self, names: &[&str]) -> Vec<TransactionHandle> {
        let mut transactions = Vec::new();
        for name in names {
            transactions.push(self.submit(name, SchedulingMode::Quick, append).await);
        }
        transactions
    }

    async fn next_write(&mut self) -> SteppedWrite {
        self.writes.recv().await.unwrap()
    }

    async fn commit(&self, write: SteppedWrite) {
        let outcome = self.store.apply(&write).await;
        write.outcome.send(outcome).unwrap();
    }

    /// Returns the write of a transaction that holds these keys and appends to `first`.
    async fn hold_keys(&mut self, names: &str) -> SteppedWrite {
        drop(self.submit(&format!("first {names}"), SchedulingMode::Quick, append).await);
        self.next_write().await
    }

    /// Returns the write of a transaction that has waited for the key `a`.
    async fn make_busy(
        &mut self,
        body: fn(&mut TransactionView, &Key) -> Result<usize, ViewError>,
    ) -> SteppedWrite {
        let first = self.hold_keys("a").await;
        assert!(!first.batch.has_successor(), "the store must not wait for a single client");
        drop(self.submit("a", SchedulingMode::Quick, body).await);
        self.commit(first).await;
        self.next_write().await
    }

    fn take_reads(&self) -> Vec<(Key, Consistency)> {
        std::mem::take(&mut self.store.reads.lock().unwrap())
    }
}

#[tokio::test]
async fn only_short_transactions_share_a_group_with_other_keys() {
    for (mode, expected) in [
        (SchedulingMode::Quick, &["a b c: 4"][..]),
        (SchedulingMode::Trial, &["a b c: 4"]),
        (SchedulingMode::Thread, &["a c: 2", "b: 2"]),
        (SchedulingMode::Alone, &["a c: 2", "b: 1", "b: 1"]),
    ] {
        let mut fixture = BusyFixture::new(StoreKind::Local);
        let first = fixture.hold_keys("a b c").await;
        let mut transactions = fixture.append_to_each(&["a"]).await;
        transactions.push(fixture.submit("b", mode, append).await);
        transactions.extend(fixture.append_to_each(&["c", "b"]).await);
        fixture.commit(first).await;
        let mut writes = Vec::new();
        for _ in expected {
            let write = fixture.next_write().await;
            writes.push(summary(&write));
            fixture.commit(write).await;
        }
        writes.sort();
        assert_eq!(writes, expected, "{mode:?}");
        assert_eq!(results(transactions).await, [1, 1, 1, 2].map(Some), "{mode:?}");
    }
}

#[tokio::test]
async fn store_waits_only_for_a_short_successor() {
    for (mode, is_awaited) in [
        (SchedulingMode::Quick, true),
        (SchedulingMode::Trial, true),
        (SchedulingMode::Thread, false),
        (SchedulingMode::Alone, false),
    ] {
        let mut fixture = BusyFixture::new(StoreKind::Local);
        let busy = fixture.make_busy(append).await;
        assert!(busy.batch.has_successor());
        let transaction = fixture.submit("a", mode, append).await;
        fixture.commit(busy).await;
        let successor = fixture.next_write().await;
        assert_eq!(successor.had_hold, is_awaited, "{mode:?}");
        fixture.commit(successor).await;
        assert_eq!(transaction.await.unwrap(), Some(2));
    }
}

#[tokio::test]
async fn combined_group_splits_into_its_original_groups() {
    let errors = [RejectionReason::MemoryFull.into(), StoreError::Corrupt("one key".into())];
    for error in errors.map(Some).into_iter().chain([None]) {
        let mut fixture = BusyFixture::new(StoreKind::Local);
        let first = fixture.hold_keys("a b c").await;
        let mut transactions = fixture.append_to_each(&["a", "b", "c", "a", "b c"]).await;
        fixture.commit(first).await;
        let combined = fixture.next_write().await;
        assert_eq!(summary(&combined), "a b c: 5");
        transactions.extend(fixture.append_to_each(&["a"]).await);
        let before = usize::from(error.is_none());
        if let Some(error) = error {
            combined.outcome.send(Err(error)).unwrap();
        } else {
            let other_node = service(Arc::clone(&fixture.store.inner));
            let caller = Arc::clone(Caller::unrestricted());
            other_node
                .transact_on_key(caller, key("a"), 1, |view| append(view, &key("a")))
                .await
                .unwrap();
            fixture.commit(combined).await;
        }
        let mut parts = [fixture.next_write().await, fixture.next_write().await];
        parts.sort_by_key(summary);
        assert_eq!(parts.each_ref().map(summary), ["a: 2", "b c: 3"]);
        for write in parts {
            fixture.commit(write).await;
        }
        let later = fixture.next_write().await;
        fixture.commit(later).await;
        assert_eq!(
            results(transactions).await,
            [before + 1, 1, 1, before + 2, 2, before + 3].map(Some)
        );
    }
}

#[tokio::test]
async fn write_with_an_unknown_outcome_fails_all_its_writers_and_is_not_repeated() {
    let mut fixture = BusyFixture::new(StoreKind::Local);
    let first = fixture.hold_keys("a b").await;
    let mut transactions = fixture.append_to_each(&["a", "b"]).await;
    transactions.push(fixture.submit("a", SchedulingMode::Quick, length).await);
    fixture.commit(first).await;
    let combined = fixture.next_write().await;
    combined.outcome.send(Err(RejectionReason::WriteStalled.outcome_unknown(""))).unwrap();
    assert_eq!(
        results(transactions).await,
        [None, None, Some(0)],
        "the read must not see the write"
    );
    assert!(fixture.writes.is_empty());
}

/// A deposed leader can neither commit nor pass a read barrier, so each reply needs one of the two.
#[tokio::test]
async fn successor_in_a_cluster_replies_only_after_a_commit_or_a_read_barrier() {
    for writes in [false, true] {
        let mut fixture = BusyFixture::new(StoreKind::Replicated);
        let busy = fixture.make_busy(append).await;
        let read = fixture.submit("a", SchedulingMode::Quick, length).await;
        if writes {
            drop(fixture.append_to_each(&["a"]).await);
        }
        fixture.take_reads();
        fixture.commit(busy).await;
        if writes {
            let write = fixture.next_write().await;
            assert_eq!(summary(&write), "a: 2", "the commit must validate the read");
            fixture.commit(write).await;
        }
        assert_eq!(read.await.unwrap(), Some(1));
        let has_barrier = fixture.take_reads().contains(&(key("a"), Consistency::Linearizable));
        assert_eq!(has_barrier, !writes);
    }
}

#[tokio::test]
async fn successor_reuses_remote_pages_unless_another_node_has_changed_them() {
    for is_changed in [false, true] {
        let mut fixture = BusyFixture::new(StoreKind::Remote);
        let busy = fixture.make_busy(grow_set).await;
        let count = fixture.submit("a", SchedulingMode::Quick, count_members).await;
        let outcome = fixture.store.apply(&busy).await;
        if is_changed {
            let other_node = service(Arc::clone(&fixture.store.inner));
            let caller = Arc::clone(Caller::unrestricted());
            other_node
                .transact_on_key(caller, key("a"), 1, |view| grow_set(view, &key("a")))
                .await
                .unwrap();
        }
        fixture.take_reads();
        busy.outcome.send(outcome).unwrap();
        assert_eq!(count.await.unwrap(), Some(if is_changed { 100 } else { 50 }));
        let reads = fixture.take_reads();
        assert_eq!(reads.iter().any(|(key, _)| is_part(key.as_str())), is_changed, "{reads:?}");
    }
}

#[tokio::test]
async fn transaction_shares_no_batch_that_has_a_larger_size_class() {
    for (sizes, transactions_per_batch) in [
        ([10, 1_000], 2),
        ([10, 100_000], 1),
        ([100_000, 10], 1),
        ([100_000, 100_000], 2),
        ([100_000, 2_000_000], 1),
    ] {
        let (store, mut writes) = SteppedStore::new(StoreKind::Remote);
        let transactions = service(store).scheduler;
        for (name, bytes) in ["a", "b"].into_iter().zip(sizes) {
            let spec = TransactionSpec::new(Arc::clone(Caller::unrestricted()), [key(name)]);
            drop(transactions.run(spec, SchedulingMode::Quick, move |view| {
                let bytes = vec![b'x'; bytes].into();
                view.put(&key(name), TransactionValue { bytes, ..TransactionValue::default() })
            }));
        }

        let write = writes.recv().await.unwrap();
        assert_eq!(write.batch.request_count(), transactions_per_batch, "{sizes:?}");
    }
}

/// Reads a key and rewrites it unchanged, as the read of an expired field does.
fn fenced_length(view: &mut TransactionView, key: &Key) -> Result<usize, ViewError> {
    let length = length(view, key)?;
    view.fence_earlier_writes(key).map(|()| length)
}

#[tokio::test]
async fn read_is_served_if_the_store_rejects_only_the_writes_around_it() {
    use RejectionReason::{DataDamaged, DatabaseReadOnly, DiskFull};

    for kind in [StoreKind::Local, StoreKind::Replicated, StoreKind::Remote] {
        for reason in [DatabaseReadOnly, DataDamaged, DiskFull] {
            for (read, writers) in [length, fenced_length]
                .into_iter()
                .flat_map(|read| [(read, &[][..]), (read, &["a"])])
            {
                let mut fixture = BusyFixture::new(kind);
                let busy = fixture.make_busy(append).await;
                let mut transactions = fixture.append_to_each(writers).await;
                transactions.push(fixture.submit("a", SchedulingMode::Quick, read).await);
                fixture.commit(busy).await;

                tokio::spawn(async move {
                    while let Some(write) = fixture.writes.recv().await {
                        drop(write.outcome.send(Err(reason.into())));
                    }
                });
                let expected = Vec::from_iter(writers.iter().map(|_| None).chain([Some(1)]));
                assert_eq!(results(transactions).await, expected, "{kind:?}, {reason:?}");
            }
        }
    }
}
