//! Reads a whole range from one snapshot, in parts that a client receives one after another.
//!
//! The pages of entries come first, and only the keys of their large collections are remembered. The
//! elements of those collections follow the last page, or an earlier one if the keys fill their share of
//! the memory. The libraries of Redis functions come last, if the range is the whole store.
//!
//! Between two parts, an export holds only its snapshot, its permit and those keys. It never writes, so
//! it does not confirm the expiry of a field.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use kvstore_storage::{
    RejectionReason, Reservation, ReservedRead, SnapshotKind, StoreError, StoreSnapshot,
};
use kvstore_structures::{
    FunctionLibraries, PageSource, Permission, ServiceError, part_keys::LIBRARIES_KEY, read_names,
    read_page_from,
};
use kvstore_types::{
    Consistency, Entry, Key, KeyRange, Page, Projection, RangeQuery, Timestamp,
    limits::{ELEMENTS_MAX, ITEM_OVERHEAD_BYTES, PAGE_ENTRIES_MAX},
};
use tokio::{sync::OwnedSemaphorePermit, time::Instant};
use tokio_util::sync::CancellationToken;

use super::read_range::names::names_on_page;
use crate::{
    ElementsOutcome, ElementsPage, ElementsQuery, ReadPool, Service, Session,
    collections::{
        FieldTtlListing, HashListing, is_hash_head, is_paged_collection, read_elements_page,
    },
    limits::{
        EXPORT_FIRST_PAGE_ENTRIES, EXPORT_KEY_OVERHEAD_BYTES, EXPORT_KEYS_BUDGET_DIVISOR,
        EXPORT_PAGE_BYTES, EXPORT_RETRY_DELAY,
    },
};

const NO_SNAPSHOTS: &str = "the shards of this store have no common snapshot to export; list the \
    range page by page instead";

/// An export in progress.
pub struct Export {
    service: Service,
    snapshot: Arc<dyn StoreSnapshot>,
    /// The query for the next page of entries.
    scan: RangeQuery,
    stage: Stage,
    /// The keys of the large collections that have been listed, but not opened.
    listed_keys: VecDeque<Key>,
    keys_memory: Reservation,
    open_collection: Option<OpenCollection>,
    revocation: CancellationToken,
    _permit: OwnedSemaphorePermit,
}

/// The kind of part that an export reads next.
#[derive(Clone, Copy)]
enum Stage {
    Entries,
    Collections { has_more_entries: bool },
    Libraries,
    Finished,
}

/// The collection whose elements are being read.
struct OpenCollection {
    head: Entry,
    redis_name: Option<Bytes>,
    /// The cursor of the next page, unless that is the first one.
    cursor: Option<String>,
}

/// One part of an export. Its memory stays reserved until its reservation is dropped.
pub enum ExportPart {
    Entries(ExportedEntries),
    Elements(ExportedElements),
    Libraries(ReservedRead<FunctionLibraries>),
}

/// A page of a listing, on which a hash with field TTLs is a collection.
pub struct ExportedEntries {
    pub page: Page,
    /// The original Redis names of the shortened keys.
    pub names: Vec<(Key, Bytes)>,
    /// The keys of the JSON objects that are stored as paged hashes.
    pub paged_hashes: Vec<Key>,
    pub reservation: Reservation,
}

/// A page of a large collection's elements or consumer groups.
pub struct ExportedElements {
    pub key: Key,
    pub redis_name: Option<Bytes>,
    pub expires_at: Option<Timestamp>,
    pub page: ElementsPage,
    /// Whether the collection starts with this page.
    pub is_first: bool,
    /// Whether the collection ends with this page.
    pub is_last: bool,
    pub reservation: Reservation,
}

impl Session<'_> {
    /// Starts an export from a snapshot that has every write that was acknowledged before this call.
    ///
    /// # Errors
    /// Fails if the permission is missing, too many exports are in progress, or the store has no
    /// snapshots.
    pub async fn export(&self, range: KeyRange) -> Result<Export, ServiceError> {
        self.caller.check_range(Permission::Read, &range)?;
        let permit = Arc::clone(&self.export_permits).try_acquire_owned();
        let permit = permit.map_err(|_| RejectionReason::TooManyExports)?;

        self.store.pass_read_barrier().await?;
        let snapshot = self.store.snapshot(SnapshotKind::Lasting).await?;
        let snapshot = snapshot.ok_or(StoreError::NotSupported(NO_SNAPSHOTS))?;

        Ok(Export {
            service: Service::clone(self),
            snapshot,
            scan: RangeQuery {
                limit: EXPORT_FIRST_PAGE_ENTRIES,
                projection: Projection::Full,
                ..RangeQuery::of(range)
            },
            stage: Stage::Entries,
            listed_keys: VecDeque::new(),
            keys_memory: self.budget().empty_reservation(),
            open_collection: None,
            revocation: self.caller.revocation(),
            _permit: permit,
        })
    }
}

impl Export {
    /// Returns the next part, or `None` if the export is complete.
    ///
    /// # Errors
    /// Fails if the token has been revoked, the server is shutting down, or the store fails. The export
    /// cannot continue after that.
    pub async fn next_part(&mut self) -> Result<Option<ExportPart>, ServiceError> {
        // A failure makes the client start over, so an export waits for a brief overload to end.
        let deadline = Instant::now() + self.service.limits().time.lock_wait;
        loop {
            if self.revocation.is_cancelled() {
                return Err(ServiceError::TokenRevoked);
            }
            if self.service.stopping.is_cancelled() {
                return Err(RejectionReason::ShuttingDown.into());
            }

            match self.read_part().await {
                Err(error) if is_overload(&error) && Instant::now() < deadline => {
                    tokio::time::sleep(EXPORT_RETRY_DELAY).await;
                }
                result => return result,
            }
        }
    }

    /// Leaves the position unchanged if it fails.
    async fn read_part(&mut self) -> Result<Option<ExportPart>, ServiceError> {
        loop {
            match self.stage {
                Stage::Entries => return Ok(Some(ExportPart::Entries(self.read_entries().await?))),
                Stage::Collections { has_more_entries } => {
                    if let Some(elements) = self.read_elements().await? {
                        return Ok(Some(ExportPart::Elements(elements)));
                    }
                    self.end_collections(has_more_entries);
                }
                Stage::Libraries => {
                    return Ok(self.read_libraries().await?.map(ExportPart::Libraries));
                }
                Stage::Finished => return Ok(None),
            }
        }
    }

    fn end_collections(&mut self, has_more_entries: bool) {
        self.listed_keys = VecDeque::new();
        self.keys_memory = self.service.budget().empty_reservation();

        self.stage = if has_more_entries {
            Stage::Entries
        } else if self.scan.range == KeyRange::all() {
            Stage::Libraries
        } else {
            Stage::Finished
        };
    }

    async fn read_entries(&mut self) -> Result<ExportedEntries, ServiceError> {
        let source = PageSource::Snapshot(&*self.snapshot);
        let ReservedRead { value: page, mut reservation } =
            read_page_from(source, &self.scan).await?;
        let (mut page, mut paged_hashes) = self.assemble_hashes(page).await?;

        let names = names_on_page(source, &mut page).await?;
        if let Some(last_key) = &page.next {
            paged_hashes.retain(|key| key <= last_key);
        }
        let name_bytes: usize = names.iter().map(|(_, name)| name.len()).sum();
        if !reservation.grow(name_bytes as u64) {
            return Err(RejectionReason::MemoryFull.into());
        }

        self.remember_collections(&page)?;
        self.advance_past(&page);
        Ok(ExportedEntries { page, names, paged_hashes, reservation })
    }

    /// Returns the page with its hashes, and the keys of those that are paged but listed as objects.
    async fn assemble_hashes(&self, page: Page) -> Result<(Page, Vec<Key>), ServiceError> {
        if !page.entries.iter().any(is_hash_head) {
            return Ok((page, Vec::new()));
        }

        let listing = HashListing {
            projection: Projection::Full,
            form: FieldTtlListing::Head,
            consistency: Consistency::Stale,
        };
        let thread = self.service.read_thread(ReadPool::Parts).await?;
        let snapshot = Arc::clone(&self.snapshot);
        let assembled = self.service.assemble_in_snapshot(thread, snapshot, page, listing).await?;
        Ok((assembled.page, assembled.paged_hashes))
    }

    fn remember_collections(&mut self, page: &Page) -> Result<(), ServiceError> {
        let heads = page.entries.iter().filter(|entry| is_paged_collection(entry));
        let keys = heads.map(|head| &head.key);

        let bytes: usize =
            keys.clone().map(|key| key.as_bytes().len() + EXPORT_KEY_OVERHEAD_BYTES).sum();
        if !self.keys_memory.grow(bytes as u64) {
            return Err(RejectionReason::MemoryFull.into());
        }
        self.listed_keys.extend(keys.cloned());
        Ok(())
    }

    /// Moves the scan past `page`, and scales its limit so that the next page has the target size.
    fn advance_past(&mut self, page: &Page) {
        let bytes: usize = page.entries.iter().map(size_of_entry).sum();
        if let Some(limit) = (page.entries.len() * EXPORT_PAGE_BYTES).checked_div(bytes) {
            self.scan.limit = limit.clamp(1, PAGE_ENTRIES_MAX);
        }

        self.scan.after.clone_from(&page.next);
        let has_more_entries = page.next.is_some();
        let keys_bytes_max = self.service.budget().limit() / EXPORT_KEYS_BUDGET_DIVISOR;
        if !has_more_entries || self.keys_memory.bytes() >= keys_bytes_max {
            self.stage = Stage::Collections { has_more_entries };
        }
    }

    /// Reads the next page of the listed collections. Returns `None` after the last one.
    async fn read_elements(&mut self) -> Result<Option<ExportedElements>, ServiceError> {
        if self.open_collection.is_none()
            && let Some(key) = self.listed_keys.front()
        {
            self.open_collection = Some(self.open(key).await?);
            self.listed_keys.pop_front();
        }

        let Some(collection) = &self.open_collection else { return Ok(None) };
        let page = self.read_page_of(collection).await?;
        let reservation = self.service.reserve(page.buffered_bytes() as u64)?;

        // The consumer groups of a stream follow its last entry.
        let cursor = page.next.clone().or_else(|| page.groups_cursor.clone());
        let elements = ExportedElements {
            key: collection.head.key.clone(),
            redis_name: collection.redis_name.clone(),
            expires_at: collection.head.header.expires_at,
            page,
            is_first: collection.cursor.is_none(),
            is_last: cursor.is_none(),
            reservation,
        };

        if elements.is_last {
            self.open_collection = None;
        } else if let Some(collection) = &mut self.open_collection {
            collection.cursor = cursor;
        }
        Ok(Some(elements))
    }

    async fn open(&self, key: &Key) -> Result<OpenCollection, ServiceError> {
        let keys = std::slice::from_ref(key);
        let head = self.snapshot.read_many(keys).await?.value.pop().flatten();
        let head = head.ok_or_else(|| unreadable(key))?;

        let names = read_names(PageSource::Snapshot(&*self.snapshot), keys).await?;
        Ok(OpenCollection { head, redis_name: names.into_iter().flatten().next(), cursor: None })
    }

    async fn read_page_of(
        &self,
        collection: &OpenCollection,
    ) -> Result<ElementsPage, ServiceError> {
        let mut query = ElementsQuery::new(ELEMENTS_MAX);
        query.cursor.clone_from(&collection.cursor);
        query.with_field_ttls = true;

        let service = self.service.clone();
        let snapshot = Arc::clone(&self.snapshot);
        let head = collection.head.clone();
        let read = move || {
            let read_page = |view: &mut _| read_elements_page(view, &head.key, &query);
            service.read_blocking(&snapshot, &head, read_page).map(|read| read.result)
        };

        match self.service.read_thread(ReadPool::Parts).await?.run(read).await?? {
            ElementsOutcome::Page(page) => Ok(page),
            _ => Err(unreadable(&collection.head.key)),
        }
    }

    /// Returns `None` if the store has no libraries.
    async fn read_libraries(
        &mut self,
    ) -> Result<Option<ReservedRead<FunctionLibraries>>, ServiceError> {
        let ReservedRead { value: entries, reservation } =
            self.snapshot.read_many(std::slice::from_ref(&*LIBRARIES_KEY)).await?;
        let stored = entries.into_iter().flatten().next().and_then(|entry| entry.value);
        let libraries = FunctionLibraries::decode(stored.as_deref())?;

        self.stage = Stage::Finished;
        Ok(stored.map(|_| ReservedRead { value: libraries, reservation }))
    }
}

/// Returns the error for a collection that the snapshot has listed, but cannot read as one.
fn unreadable(key: &Key) -> ServiceError {
    StoreError::Corrupt(format!("the listed collection {key:?} cannot be read")).into()
}

fn size_of_entry(entry: &Entry) -> usize {
    entry.key.as_bytes().len() + entry.value.as_ref().map_or(0, Bytes::len) + ITEM_OVERHEAD_BYTES
}

const fn is_overload(error: &ServiceError) -> bool {
    matches!(error.reason(), Some(RejectionReason::MemoryFull | RejectionReason::ReadQueueFull))
}
