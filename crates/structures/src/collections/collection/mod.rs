//! Defines `Collection`, which gives a transaction access to a list, set, sorted set, stream or
//! hash. This file opens and saves it. The other files have its operations by topic:
//!
//! - `ranks.rs` reads, inserts and removes the elements of any kind by rank.
//! - `members.rs` works on the members of sets and sorted sets.
//! - `fields.rs` works on the fields of hashes.
//! - `stream.rs` has the IDs and the consumer groups of streams.
//! - `copy.rs` copies elements to a new tree.

mod copy;
mod fields;
pub(crate) mod member_filter;
mod members;
mod ranks;
mod stream;

use bytes::Bytes;
use kvstore_storage::StoreError;
use kvstore_types::{CollectionKind, Key, MediaType, Projection, Ttl};

use super::{
    field_ttls::reminders::HashReminder, groups::storage::GroupsState, owner_records::set_owner,
    ranked_elements::RankedElements,
};
use crate::{
    Permission, ServiceError, TransactionValue, TransactionView, ViewError,
    formats::head::{CollectionHead, HeadBody, ReminderState, encode::HeadFields, is_paged_head},
    limits::INLINE_HEAD_BYTES_MAX,
};

/// A collection that a transaction has opened. A missing key is an empty collection.
///
/// Changes must be completed with [`Self::save`]. If any step fails, the caller must roll back the
/// view to a savepoint from before the first change. Ranges of ranks must be within the length.
///
/// Opening divides the head among three types that each change only their own share, and saving
/// puts the head together again.
#[derive(Debug)]
pub struct Collection {
    elements: RankedElements,
    reminder: HashReminder,
    groups: GroupsState,
    ttl: Option<Ttl>,
    exists: bool,
    /// Whether the collection must be saved even if its head is unchanged.
    must_be_saved: bool,
}

/// The value that the key of a changed collection gets.
pub enum SavedForm {
    /// No element remains, so the key is deleted.
    Nothing,
    Head(Bytes),
    /// A small hash no longer has field TTLs, so it becomes a JSON object again.
    Document(Bytes),
}

impl Collection {
    /// Opens a collection for reading.
    ///
    /// # Errors
    /// Fails with [`ViewError::WrongType`] if the key holds anything else.
    pub fn open(
        view: &mut TransactionView,
        key: Key,
        kind: CollectionKind,
    ) -> Result<Self, ViewError> {
        let Some(value) = view.read(&key, Projection::Full)? else {
            return Ok(Self::empty(key, kind, None));
        };

        match CollectionKind::of(value.media_type.as_ref()) {
            Some(stored) if stored == kind => Self::of_head(view, key, kind, &value),
            Some(CollectionKind::Hash) if view.is_expired_hash(&key)? => {
                Ok(Self::empty(key, kind, None))
            }
            _ => Err(ViewError::WrongType),
        }
    }

    /// Opens the collection whose head the caller has read from the view.
    #[inline]
    pub(crate) fn of_head(
        view: &mut TransactionView,
        key: Key,
        kind: CollectionKind,
        value: &TransactionValue,
    ) -> Result<Self, ViewError> {
        let head = decode_head(view, &key, kind, &value.bytes)?;
        Ok(Self::with_head(key, kind, head, value.ttl))
    }

    /// Opens a collection for a command that needs the write permission even if it changes nothing.
    ///
    /// # Errors
    /// See [`Self::open`].
    pub fn open_for_write(
        view: &mut TransactionView,
        key: Key,
        kind: CollectionKind,
    ) -> Result<Self, ViewError> {
        view.caller().check_key(Permission::Write, &key)?;
        let collection = Self::open(view, key, kind)?;
        if !collection.expiry().has_only_expired_fields(view)? {
            return Ok(collection);
        }

        // The hash counts as missing, so a new field must not inherit the key's TTL.
        if collection.expiry().has_only_deletable_fields(view)? {
            view.delete(collection.elements.key())?;
            return Ok(Self::empty_with_field_ttls(collection.into_key(), None));
        }
        Ok(Self { ttl: None, ..collection })
    }

    /// Returns the existing collection that has this head.
    #[inline]
    pub(crate) fn with_head(
        key: Key,
        kind: CollectionKind,
        head: CollectionHead,
        ttl: Option<Ttl>,
    ) -> Self {
        Self {
            elements: RankedElements::new(key, kind, head.body, head.last_key),
            reminder: HashReminder::new(head.reminder),
            groups: GroupsState::new(head.groups),
            ttl,
            exists: true,
            must_be_saved: false,
        }
    }

    /// Starts a collection that replaces the key's value when it is saved.
    #[must_use]
    pub const fn empty(key: Key, kind: CollectionKind, ttl: Option<Ttl>) -> Self {
        Self {
            elements: RankedElements::new(key, kind, HeadBody::EMPTY, 0),
            reminder: HashReminder::new(ReminderState::Unused),
            groups: GroupsState::new(None),
            ttl,
            exists: false,
            must_be_saved: false,
        }
    }

    /// Starts a hash whose fields will get TTLs. Unlike [`Self::empty`], it is inline while it is
    /// small. If it is small and has no field TTL when it is saved, it becomes a JSON object.
    #[must_use]
    pub const fn empty_with_field_ttls(key: Key, ttl: Option<Ttl>) -> Self {
        let mut hash = Self::empty(key, CollectionKind::Hash, ttl);
        // This state makes the next save write a reminder.
        hash.reminder = HashReminder::new(ReminderState::Missing);
        hash
    }

    /// Returns the kind of a paged collection if `value` is its head.
    #[must_use]
    pub fn paged_kind(value: &TransactionValue) -> Option<CollectionKind> {
        let kind = CollectionKind::of(value.media_type.as_ref())?;
        is_paged_head(value.media_type.as_ref(), &value.bytes).then_some(kind)
    }

    /// Returns the kind of a collection if hidden entries refer to its key. Such a value can only
    /// get another key through [`Self::transfer_to`] or [`Self::copy_to`].
    #[must_use]
    pub fn kind_bound_to_key(value: &TransactionValue) -> Option<CollectionKind> {
        match CollectionKind::of(value.media_type.as_ref())? {
            CollectionKind::Hash => Some(CollectionKind::Hash),
            _ => Self::paged_kind(value),
        }
    }

    /// Returns the number of elements. For a hash, this includes the expired fields.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.elements.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns whether the key existed when the collection was opened.
    #[must_use]
    pub const fn exists(&self) -> bool {
        self.exists
    }

    /// Returns the total size of the elements of a paged collection, or `None` if it is inline.
    #[must_use]
    pub fn paged_bytes(&self) -> Option<u64> {
        self.elements.paged_head().map(|paged| paged.bytes)
    }

    pub const fn elements(&self) -> &RankedElements {
        &self.elements
    }

    pub fn into_key(self) -> Key {
        self.elements.into_key_and_body().0
    }

    /// Sets the TTL with which the key is saved. That alone does not count as a change.
    pub const fn set_ttl(&mut self, ttl: Option<Ttl>) {
        self.ttl = ttl;
    }

    /// Makes [`Self::save`] write the key even if nothing else changes.
    pub const fn mark_changed(&mut self) {
        self.must_be_saved = true;
    }

    /// Makes the key `to` the owner of the trees, and gives it the reminder of a hash. The caller
    /// must store the same head under that key.
    pub fn transfer_to(&self, view: &mut TransactionView, to: &Key) -> Result<(), ViewError> {
        self.reminder.transfer_to(view, &self.elements, to)?;

        if let Some(paged) = self.elements.paged_head() {
            set_owner(view, paged.tree, to)?;
        }
        if let Some(groups) = self.groups.head() {
            set_owner(view, groups.tree, to)?;
        }
        Ok(())
    }

    /// Writes the head if the collection has changed. Deletes the key if no element remains, unless
    /// it is a stream.
    pub fn save(mut self, view: &mut TransactionView) -> Result<(), ViewError> {
        if !self.is_changed() {
            return Ok(());
        }

        match self.saved_form(view)? {
            SavedForm::Nothing => view.delete(self.elements.key()),
            SavedForm::Head(bytes) => {
                let value = self.value_of(bytes, self.elements.kind().media_type());
                let (key, head) = self.into_head();

                // Cache the offsets of the inline elements for the transaction's next command.
                view.split_heads().insert(&value.bytes, &head);
                view.put(&key, value)
            }
            SavedForm::Document(bytes) => self.put(view, bytes, MediaType::json()),
        }
    }

    const fn is_changed(&self) -> bool {
        self.must_be_saved
            || self.elements.is_changed()
            || self.reminder.must_be_saved()
            || self.groups.is_changed()
    }

    /// Writes the head of a paged collection as it is, without the checks of [`Self::save`].
    pub fn write_head(&self, view: &mut TransactionView) -> Result<(), ViewError> {
        self.put(view, self.encode_head(), self.elements.kind().media_type())
    }

    /// Writes the parts that the collection still needs, and returns the value for its key.
    #[inline]
    pub fn saved_form(&mut self, view: &mut TransactionView) -> Result<SavedForm, ViewError> {
        if self.is_empty() && self.elements.kind() != CollectionKind::Stream {
            return Ok(SavedForm::Nothing);
        }

        if self.uses_field_ttls() {
            if self.expiry().has_only_deletable_fields(view)? {
                return Ok(SavedForm::Nothing);
            }
            self.reminder.prepare_save(view, &self.elements)?;

            // If that has ended its use of field TTLs, a hash cannot stay inline. It becomes a JSON
            // object, or it becomes paged if that object would be too large for a value.
            if !self.uses_field_ttls() && self.elements.paged_head().is_none() {
                match self.document(view)? {
                    Some(document) => return Ok(SavedForm::Document(document)),
                    None => self.make_paged(view)?,
                }
            }
        }

        // A stream with consumer groups is always paged.
        if self.has_had_groups() {
            self.make_paged(view)?;
        }

        let mut bytes = self.encode_head();
        let has_inline_elements = self.elements.paged_head().is_none() && !self.is_empty();
        if has_inline_elements && !self.fits_inline(view, bytes.len()) {
            self.make_paged(view)?;
            bytes = self.encode_head();
        }
        Ok(SavedForm::Head(bytes))
    }

    /// Returns whether an inline head of this size may be stored.
    #[inline]
    fn fits_inline(&self, view: &TransactionView, head_bytes: usize) -> bool {
        // A collection with a single element, such as a job's result, has a higher inline limit so
        // that it does not need a tree.
        let limit =
            if self.len() == 1 { INLINE_HEAD_BYTES_MAX } else { view.collections().inline_bytes() };
        head_bytes <= limit && view.check_value_size(head_bytes).is_ok()
    }

    #[inline]
    fn put(
        &self,
        view: &mut TransactionView,
        bytes: Bytes,
        media_type: MediaType,
    ) -> Result<(), ViewError> {
        view.put(self.elements.key(), self.value_of(bytes, media_type))
    }

    const fn value_of(&self, bytes: Bytes, media_type: MediaType) -> TransactionValue {
        TransactionValue { bytes, media_type: Some(media_type), ttl: self.ttl }
    }

    pub fn encode_head(&self) -> Bytes {
        let head = HeadFields {
            body: self.elements.body(),
            last_key: self.elements.last_key(),
            groups: self.groups.head(),
            reminder: self.reminder.state(),
        };
        head.encode(self.elements.kind())
    }

    /// Reverses [`Self::with_head`].
    #[inline]
    pub(crate) fn into_head(self) -> (Key, CollectionHead) {
        let last_key = self.elements.last_key();
        let groups = self.groups.head();
        let reminder = self.reminder.state();

        let (key, body) = self.elements.into_key_and_body();
        (key, CollectionHead { body, last_key, groups, reminder })
    }
}

/// Decodes a head. That includes finding where each inline element is, so a transaction keeps the
/// result in `split_heads` for its later commands.
#[inline]
fn decode_head(
    view: &mut TransactionView,
    key: &Key,
    kind: CollectionKind,
    bytes: &Bytes,
) -> Result<CollectionHead, ViewError> {
    if let Some(elements) = view.split_heads().get(bytes)
        && let Some(head) = CollectionHead::split(kind, bytes, Some(elements))
    {
        return Ok(head);
    }

    let head = CollectionHead::decode(kind, bytes).map_err(|problem| {
        ServiceError::from(StoreError::Corrupt(format!("the head of {key:?}: {problem}")))
    })?;

    if view.is_transaction() {
        view.split_heads().insert(bytes, &head);
    }
    Ok(head)
}
