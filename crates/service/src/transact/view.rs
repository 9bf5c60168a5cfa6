//! `View`: a transaction's read set and write set, in memory. It checks the caller's rights at each access, and turns into the batch that
//! commits it. It knows no protocol, and not which other transactions there are.

use std::{collections::HashMap, sync::Arc};

use bytes::Bytes;
use kvstore_storage::{Budget, Held, Reason, Reservation, Store};
use kvstore_types::{
    Condition, Consistency, Entry, Item, Key, MediaType, Mutation, Page, Projection, RangeQuery, Revision, Timestamp, Ttl, Value,
    WriteBatch,
    limits::{BATCH_ITEMS_MAX, INLINE_VALUE_BYTES_MAX},
};
use tokio::runtime::Handle;

use crate::{Caller, Right, Service, ServiceError};

/// A value with its expiry, as a transaction sees it.
#[derive(Debug, Clone, Default)]
pub struct Content {
    /// The value.
    pub bytes: Bytes,
    /// Its type. Bytes that are called JSON and are none are stored without one.
    pub media_type: Option<MediaType>,
    /// When it expires.
    pub ttl: Option<Ttl>,
}

/// An access to a view was refused.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ViewError {
    /// The commit would not fit into a batch.
    #[error("a transaction takes at most {BATCH_ITEMS_MAX} keys")]
    TooManyKeys,
    /// The commit would be larger than any request can be.
    #[error("a transaction writes at most {0} bytes (max_body_bytes)")]
    TooManyBytes(usize),
    /// A right is missing, a limit is reached, or the store failed.
    #[error(transparent)]
    Service(#[from] ServiceError),
}

/// What a result depends on, of the stored entry: the condition of the commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Dependence {
    Nothing,
    Presence,
    Revision,
}

/// A pending write: the new content, or `None` for a delete.
type Change = Option<Content>;

struct Slot {
    key: Key,
    /// What the store has, once that is read.
    stored: Option<Option<Entry>>,
    dependence: Dependence,
    change: Option<Change>,
}

/// The entries that a transaction works on.
pub struct View {
    store: Arc<dyn Store>,
    budget: Budget,
    value_bytes_max: usize,
    /// Bytes of the values of the pending writes, and their limit.
    written_bytes: usize,
    written_bytes_max: usize,
    /// An access was refused for the limit of keys or bytes.
    pub(super) is_full: bool,
    pub(super) caller: Arc<Caller>,
    pub(super) now: Timestamp,
    /// On a thread that may block: keys that were not declared are read at their first use.
    pub(super) runtime: Option<Handle>,
    /// A read failed, so the transaction under way must not commit.
    pub(super) failure: Option<ServiceError>,
    /// An entry changed between the reads of its header and its value.
    pub(super) is_torn: bool,
    pub(super) shares: Vec<Reservation>,
    /// In the order of their first use, which is that of the batch and of the change feed.
    slots: Vec<Slot>,
    places: HashMap<Key, usize>,
    /// The undo log: for each open savepoint, the changes that slots had before it.
    savepoints: Vec<HashMap<usize, Option<Change>>>,
}

impl View {
    pub(super) fn new(service: &Service, caller: Arc<Caller>) -> Self {
        Self {
            store: Arc::clone(&service.store),
            budget: service.budget().clone(),
            value_bytes_max: service.limits().value_bytes_max,
            written_bytes: 0,
            written_bytes_max: service.limits().body_bytes_max.max(service.limits().value_bytes_max),
            is_full: false,
            caller,
            now: service.store_time(),
            runtime: None,
            failure: None,
            is_torn: false,
            shares: Vec::new(),
            slots: Vec::new(),
            places: HashMap::new(),
            savepoints: Vec::new(),
        }
    }

    /// Store time. It does not move during a transaction.
    #[must_use]
    pub const fn now(&self) -> Timestamp {
        self.now
    }

    /// The identity whose rights count.
    #[must_use]
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// The number of keys in use. It only grows.
    #[must_use]
    pub const fn keys_used(&self) -> usize {
        self.slots.len()
    }

    /// Reads a key. With [`Projection::Header`] the bytes may be left out.
    ///
    /// # Errors
    /// See [`ViewError`].
    pub fn get(&mut self, key: &Key, projection: Projection) -> Result<Option<Content>, ViewError> {
        self.caller.check_key(Right::Read, key)?;
        self.content(key, projection, Dependence::Revision)
    }

    /// Whether a key is there, for a caller with this right: conditional writes show as much without the right to read.
    ///
    /// # Errors
    /// See [`ViewError`].
    pub fn contains(&mut self, key: &Key, right: Right) -> Result<bool, ViewError> {
        self.caller.check_key(right, key)?;
        Ok(self.content(key, Projection::Header, Dependence::Presence)?.is_some())
    }

    /// The time to live of a key that is to be written; `None` where the key is absent.
    ///
    /// # Errors
    /// See [`ViewError`].
    pub fn ttl_before_write(&mut self, key: &Key) -> Result<Option<Option<Ttl>>, ViewError> {
        self.caller.check_key(Right::Write, key)?;
        Ok(self.content(key, Projection::Header, Dependence::Revision)?.map(|content| content.ttl))
    }

    /// Whether a key still has this revision, or is still absent.
    ///
    /// # Errors
    /// See [`ViewError`].
    pub fn is_unchanged(&mut self, key: &Key, revision: Option<Revision>) -> Result<bool, ViewError> {
        self.get(key, Projection::Header)?;
        let (_, slot) = self.slot(key)?;
        Ok(slot.change.is_none() && slot.stored.iter().flatten().map(|entry| entry.header.revision).next() == revision)
    }

    /// Stores a value.
    ///
    /// # Errors
    /// See [`ViewError`].
    pub fn put(&mut self, key: &Key, mut content: Content) -> Result<(), ViewError> {
        self.caller.check_key(Right::Write, key)?;
        let (bytes, limit) = (content.bytes.len(), self.value_bytes_max);
        if bytes > limit {
            return Err(ServiceError::ValueTooLarge { bytes, limit, item: None }.into());
        }
        if bytes > INLINE_VALUE_BYTES_MAX {
            content.bytes = self.reserve(bytes)?.hold(content.bytes);
        }
        self.change(key, Some(content))
    }

    /// Changes the expiry of a key, if it is there.
    ///
    /// # Errors
    /// See [`ViewError`].
    pub fn set_ttl(&mut self, key: &Key, ttl: Option<Ttl>) -> Result<(), ViewError> {
        self.caller.check_key(Right::Write, key)?;
        match self.content(key, Projection::Full, Dependence::Revision)? {
            Some(content) => self.change(key, Some(Content { ttl, ..content })),
            None => Ok(()),
        }
    }

    /// Deletes a key without reading it.
    ///
    /// # Errors
    /// See [`ViewError`].
    pub fn delete(&mut self, key: &Key) -> Result<(), ViewError> {
        self.caller.check_key(Right::Write, key)?;
        self.change(key, None)
    }

    /// Reserves memory for what a transaction builds.
    ///
    /// # Errors
    /// The budget is used up.
    pub fn reserve(&self, bytes: usize) -> Result<Reservation, ServiceError> {
        self.budget.reserve(bytes as u64).ok_or_else(|| Reason::MemoryFull.into())
    }

    /// Runs a step under a savepoint: where it fails, its writes are undone. What it read still counts for the commit.
    ///
    /// # Errors
    /// Those of the step.
    pub fn atomically<T, E>(&mut self, step: impl FnOnce(&mut Self) -> Result<T, E>) -> Result<T, E> {
        self.savepoints.push(HashMap::new());
        let result = step(self);
        for (place, before) in self.savepoints.pop().unwrap_or_default() {
            match (&result, self.savepoints.last_mut(), self.slots.get_mut(place)) {
                (Ok(_), Some(outer), _) => drop(outer.entry(place).or_insert(before)),
                (Err(_), _, Some(slot)) => {
                    self.written_bytes = self.written_bytes - bytes_of(slot.change.as_ref()) + bytes_of(before.as_ref());
                    slot.change = before;
                }
                _ => {}
            }
        }
        result
    }

    /// Lists a page of keys in ascending order, with the pending writes applied; each has its content as far as the query asks for it.
    /// Gives the key to go on after. A listing is no condition of the commit.
    ///
    /// # Errors
    /// See [`ViewError`].
    pub fn list(&mut self, query: &RangeQuery, mut show: impl FnMut(&Key, &Content)) -> Result<Option<Key>, ViewError> {
        self.caller.check_range(Right::Read, &query.range)?;
        let store = Arc::clone(&self.store);
        let Held { value: Page { entries, next, .. }, share: _share } = self.wait(store.read_range(query, Consistency::Linearizable))?;
        let is_changed = |key| self.places.get(key).and_then(|place| self.slots.get(*place)).is_some_and(|slot| slot.change.is_some());
        entries.iter().filter(|entry| !is_changed(&entry.key)).for_each(|entry| show(&entry.key, &content_of(entry)));
        let is_on_page = |key: &Key| {
            query.range.contains(key)
                && query.after.as_ref().is_none_or(|after| key > after)
                && next.as_ref().is_none_or(|last| key <= last)
        };
        for slot in self.slots.iter().filter(|slot| is_on_page(&slot.key)) {
            slot.change.iter().flatten().for_each(|content| show(&slot.key, content));
        }
        Ok(next)
    }

    /// Notes what the store has under a key.
    pub(super) fn insert(&mut self, key: &Key, entry: Option<Entry>) {
        self.now = entry.iter().fold(self.now, |now, entry| now.max(entry.header.updated_at));
        self.places.insert(key.clone(), self.slots.len());
        self.slots.push(Slot { key: key.clone(), stored: Some(entry), dependence: Dependence::Nothing, change: None });
    }

    /// Bytes of the values that were read.
    pub(super) fn bytes_read(&self) -> usize {
        self.slots.iter().filter_map(|slot| slot.stored.as_ref()?.as_ref()?.value.as_ref()).map(Bytes::len).sum()
    }

    /// The batch that commits the writes, on the condition that what was read still holds. `None` where there is nothing to commit or
    /// validate: the read of a single key is linearizable by itself.
    pub(super) fn into_batch(self) -> Option<WriteBatch> {
        let items: Vec<Item> = self.slots.into_iter().filter_map(Slot::into_item).collect();
        if matches!(&*items, [Item { mutation: Mutation::Check, .. }]) { None } else { WriteBatch::last_of_each(items).ok() }
    }

    fn slot(&mut self, key: &Key) -> Result<(usize, &mut Slot), ViewError> {
        let place = self.places.get(key).copied().unwrap_or(self.slots.len());
        if place == self.slots.len() && place < BATCH_ITEMS_MAX {
            self.places.insert(key.clone(), place);
            self.slots.push(Slot { key: key.clone(), stored: None, dependence: Dependence::Nothing, change: None });
        }
        self.is_full |= place == self.slots.len();
        self.slots.get_mut(place).map(|slot| (place, slot)).ok_or(ViewError::TooManyKeys)
    }

    fn change(&mut self, key: &Key, change: Change) -> Result<(), ViewError> {
        let (written_bytes, limit) = (self.written_bytes, self.written_bytes_max);
        let (place, slot) = self.slot(key)?;
        let written_bytes = written_bytes - bytes_of(slot.change.as_ref()) + bytes_of(Some(&change));
        if written_bytes > limit {
            self.is_full = true;
            return Err(ViewError::TooManyBytes(limit));
        }
        let before = slot.change.replace(change);
        self.written_bytes = written_bytes;
        if let Some(savepoint) = self.savepoints.last_mut() {
            savepoint.entry(place).or_insert(before);
        }
        Ok(())
    }

    fn content(&mut self, key: &Key, projection: Projection, dependence: Dependence) -> Result<Option<Content>, ViewError> {
        let (_, slot) = self.slot(key)?;
        if let Some(change) = &slot.change {
            return Ok(change.clone());
        }
        let lacks_value = |entry: &Entry| projection == Projection::Full && entry.value.is_none();
        if slot.stored.as_ref().is_none_or(|stored| stored.as_ref().is_some_and(lacks_value)) {
            let revision = |entry: &Option<Entry>| entry.as_ref().map(|entry| entry.header.revision);
            let before = slot.stored.as_ref().map(revision);
            let store = Arc::clone(&self.store);
            let entry = self.wait(store.read(key, projection, Consistency::Linearizable))?;
            self.is_torn |= before.is_some_and(|before| before != revision(&entry));
            self.slot(key)?.1.stored = Some(entry);
        }
        let (_, slot) = self.slot(key)?;
        slot.dependence = slot.dependence.max(dependence);
        Ok(slot.stored.iter().flatten().map(content_of).next())
    }

    fn wait<T>(&mut self, read: impl Future<Output = Result<T, kvstore_storage::StoreError>>) -> Result<T, ServiceError> {
        let result = match &self.runtime {
            Some(runtime) => runtime.block_on(read),
            None => Err(kvstore_storage::StoreError::NotSupported("a key that was not declared, in a transaction that may not block")),
        };
        result.map_err(|error| self.failure.insert(error.into()).clone())
    }
}

impl Slot {
    fn into_item(self) -> Option<Item> {
        let header = self.stored.flatten().map(|entry| entry.header);
        let condition = match (self.dependence, header) {
            (Dependence::Nothing, _) => None,
            (_, None) => Some(Condition::Absent),
            (Dependence::Presence, Some(_)) => Some(Condition::Present),
            (Dependence::Revision, Some(header)) => Some(Condition::Revision(header.revision)),
        };
        let mutation = match self.change {
            None => condition.map(|_| Mutation::Check)?,
            Some(None) => Mutation::Delete,
            Some(Some(Content { bytes, media_type, ttl })) => {
                let value = Value::new(bytes.clone(), media_type).unwrap_or_else(|_| bytes.into());
                let kept = header.filter(|_| self.dependence == Dependence::Revision).and_then(|header| header.expires_at);
                // An update needs no deadline, which a leader of an earlier version does not read.
                if ttl.is_some() && ttl == kept.map(Ttl::until) { Mutation::Update { value } } else { Mutation::Put { value, ttl } }
            }
        };
        Some(Item { key: self.key, mutation, condition })
    }
}

fn bytes_of(change: Option<&Change>) -> usize {
    change.and_then(Option::as_ref).map_or(0, |content| content.bytes.len())
}

fn content_of(entry: &Entry) -> Content {
    Content {
        bytes: entry.value.clone().unwrap_or_default(),
        media_type: entry.media_type.clone(),
        ttl: entry.header.expires_at.map(Ttl::until),
    }
}
