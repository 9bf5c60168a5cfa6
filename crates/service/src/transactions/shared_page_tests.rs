//! Tests which pages a lookup in a large hash reads from the store.

use std::{ops::Range, sync::Arc};

use kvstore_storage::{Budget, Store, TimeLimits};
use kvstore_structures::{
    Caller, Collection, CollectionSettings, TransactionView, part_keys::is_part,
};
use kvstore_types::{CollectionKind, Consistency, Entry, Key, Projection};

use super::test_store::{SteppedStore, StoreKind};
use crate::{Service, ServiceLimits};

/// With these small pages, the tree has at least three levels.
const PAGE_BYTES: usize = 200;
const FIELDS: u32 = 300;

/// Two nodes on one store, of which one reads and the other writes.
struct TwoNodes {
    store: Arc<SteppedStore>,
    reader: Service,
    writer: Service,
}

fn key() -> Key {
    Key::new("hash").unwrap()
}

fn service(store: Arc<dyn Store>) -> Service {
    let limits = ServiceLimits { time: TimeLimits::LONG, ..ServiceLimits::default() };
    let settings = CollectionSettings { page_bytes: PAGE_BYTES, ..CollectionSettings::default() };
    Service::new(store, Budget::default(), limits).with_collection_settings(settings)
}

impl TwoNodes {
    async fn new(kind: StoreKind) -> Self {
        let (store, _) = SteppedStore::new(kind);
        let nodes =
            Self { reader: service(store.clone()), writer: service(store.inner.clone()), store };
        nodes.set(0..FIELDS, "old").await;
        nodes
    }

    async fn set(&self, fields: Range<u32>, value: &'static str) {
        let write = move |view: &mut TransactionView| {
            let mut hash = Collection::open(view, key(), CollectionKind::Hash)?;
            for field in fields.clone() {
                hash.set_field(
                    view,
                    field.to_string().as_bytes(),
                    value.as_bytes(),
                    kvstore_structures::FieldTtl::Persist,
                )?;
            }
            hash.save(view)
        };
        self.writer.transact_on_key(Caller::unrestricted().clone(), key(), 1, write).await.unwrap();
    }

    async fn head(&self) -> Entry {
        let read = self.store.inner.read(&key(), Projection::Full, Consistency::Linearizable).await;
        read.unwrap().unwrap()
    }

    /// Returns `None` if the head is no longer current.
    async fn get_with(&self, head: Entry, field: u32) -> Option<bytes::Bytes> {
        let read = move |view: &mut TransactionView| {
            let hash = Collection::open(view, key(), CollectionKind::Hash)?;
            hash.field(view, field.to_string().as_bytes())
        };
        self.reader.read_parts_of(head, read).await.unwrap().map(Option::unwrap)
    }

    /// Asserts the value of a field, and returns the number of parts that were read for it.
    async fn count_reads(&self, field: u32, expected: &str) -> usize {
        self.store.reads.lock().unwrap().clear();
        assert_eq!(self.get_with(self.head().await, field).await.unwrap(), expected);
        self.store.reads.lock().unwrap().iter().filter(|(key, _)| is_part(key.as_str())).count()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lookup_reads_only_the_index_and_one_leaf_until_the_hash_changes() {
    for kind in [StoreKind::Local, StoreKind::Replicated, StoreKind::Remote] {
        let nodes = TwoNodes::new(kind).await;
        let first_reads = nodes.count_reads(0, "old").await;
        assert!(first_reads >= 4, "the tree is too flat: {first_reads} reads");

        for field in 0..FIELDS {
            assert!(nodes.count_reads(field, "old").await <= first_reads);
            assert_eq!(nodes.count_reads(field, "old").await, 2, "{kind:?}, field {field}");
        }

        // The values grow, so the pages split although the number of fields stays the same.
        nodes.set(0..FIELDS, "new and longer").await;
        for field in 0..FIELDS {
            nodes.count_reads(field, "new and longer").await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_of_a_read_that_overlaps_a_write_are_not_shared() {
    let nodes = TwoNodes::new(StoreKind::Remote).await;
    let old_head = nodes.head().await;
    nodes.set(0..1, "new").await;

    let mut reads = Vec::new();
    for _ in 0..2 {
        nodes.store.reads.lock().unwrap().clear();
        assert_eq!(nodes.get_with(old_head.clone(), 0).await, None);
        reads.push(nodes.store.reads.lock().unwrap().len());
    }
    assert_eq!(reads[0], reads[1], "the second read has reused pages");
}
