//! Reading a page of elements and appending elements, as steps of a transaction. These are the
//! operations that HTTP offers for collections.

use bytes::Bytes;
use kvstore_types::{
    CollectionKind, Expiry, GroupRecord, IdempotencyKey, Key, Projection, RequestHash, Ttl,
    limits::{ELEMENTS_MAX, IDEMPOTENCY_KEPT_SECONDS},
};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{
    collection::Collection,
    element::{Element, format_stream_id, has_members, parse_stream_id},
    element_chunks::json_chunks,
    group_records::GroupCursor,
    part_keys::{hash, idempotency_record_key, staged_head_key},
    prefetch::MemberUse,
    staging::{self, AppendStage},
};
use crate::{
    DeletionAudit, LongName, Permission, ServiceError, TransactionView, ViewError,
    limits::{APPEND_OVERHEAD_BYTES_MAX, ELEMENTS_PAGE_BYTES_MAX, STAGED_COLLECTION_SECONDS},
};

/// The result of reading elements.
#[derive(Debug)]
pub enum ElementsOutcome {
    Page(ElementsPage),
    NotFound,
    /// The key holds a string or a JSON document.
    WrongType,
    BadCursor,
}

/// Consecutive elements from one state of a collection.
#[derive(Debug)]
#[non_exhaustive]
pub struct ElementsPage {
    pub kind: CollectionKind,
    pub revision: u64,
    /// The number of elements in the whole collection.
    pub length: u64,
    /// The highest ID that a stream has ever had.
    pub last_id: Option<String>,
    /// A JSON array, without its closing bracket and without `large_element`.
    json: Bytes,
    /// The last element, if it is too large to be converted at once.
    large_element: Option<Box<Element>>,
    /// The cursor for the next page, if there are more elements.
    pub next: Option<String>,
    /// The cursor of the first page of a stream's consumer groups, if it has had any.
    pub groups_cursor: Option<String>,
    /// Such a page has these records instead of elements.
    pub groups: Vec<GroupRecord>,
}

impl ElementsPage {
    /// Returns the JSON array of the elements in pieces.
    pub fn json_chunks(&self) -> impl Iterator<Item = Bytes> + use<> {
        let large = self.large_element.as_ref().map(|element| json_chunks(element, self.kind));
        [self.json.clone()].into_iter().chain(large.into_iter().flatten()).chain(["]".into()])
    }

    /// Returns the size of the JSON that is in memory. A large element has its own reservation.
    #[must_use]
    pub const fn buffered_bytes(&self) -> usize {
        self.json.len()
    }

    #[must_use]
    pub const fn has_large_element(&self) -> bool {
        self.large_element.is_some()
    }
}

/// A request to add elements to a collection, which is created if it does not exist.
#[derive(Debug, Clone)]
pub struct AppendElements {
    pub key: Key,
    pub kind: CollectionKind,
    /// A JSON array.
    pub elements: Box<RawValue>,
    /// Whether each element goes to the front of a list.
    pub at_front: bool,
    /// Whether the key is deleted first.
    pub replace: bool,
    /// An ID to which a stream's last ID is raised afterward.
    pub last_id: Option<String>,
    /// The consumer groups to add to a stream afterward.
    pub groups: Vec<GroupRecord>,
    pub expiry: Expiry,
    /// The idempotency key that identifies retries, and the hash of the request.
    pub idempotency: Option<(IdempotencyKey, RequestHash)>,
    pub extras: AppendExtras,
}

/// The parts of an append that only imports and `kvstore undo` use. A follower runs an append with
/// any of them itself, so the messages between nodes do not carry them.
#[derive(Debug, Clone, Default)]
pub struct AppendExtras {
    pub name: Option<LongName>,
    /// An element that was not sent as JSON. It follows the others.
    pub attached: Option<Element>,
    pub stage: Option<AppendStage>,
}

/// The outcome of an append.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendOutcome {
    Appended {
        /// The number of elements after the append.
        length: u64,
        /// Whether this is a replay of an earlier request's result.
        replayed: bool,
    },
    /// The key holds something else.
    WrongType,
    /// The key exists, so the staged collection was discarded.
    KeyExists,
    /// Nothing was changed, for this reason.
    Invalid(String),
}

/// An append in the form in which a follower can send it to the leader.
#[derive(Serialize, Deserialize)]
pub(super) struct AppendStep {
    kind: CollectionKind,
    pub(super) elements: Box<RawValue>,
    at_front: bool,
    replace: bool,
    last_id: Option<String>,
    #[serde(default)]
    pub(super) groups: Vec<GroupRecord>,
    /// `None` keeps the expiry, and 0 clears it.
    ttl_code: Option<u64>,
    idempotency: Option<(String, [u8; 32])>,
    #[serde(skip)]
    pub(super) extras: AppendExtras,
    /// The line to log if a staged collection replaces a value.
    #[serde(skip)]
    pub(super) audit: Option<DeletionAudit>,
}

impl From<AppendElements> for AppendStep {
    fn from(append: AppendElements) -> Self {
        let AppendElements { kind, elements, at_front, replace, last_id, groups, .. } = append;
        let ttl_code = match append.expiry {
            Expiry::Keep => None,
            Expiry::Set(ttl) => Some(ttl.map_or(0, Ttl::code)),
        };
        let idempotency = append.idempotency.map(|(key, hash)| (key.as_str().into(), hash.0));
        Self {
            kind,
            elements,
            at_front,
            replace,
            last_id,
            groups,
            ttl_code,
            idempotency,
            extras: append.extras,
            audit: None,
        }
    }
}

/// Reads one page of elements, starting at a cursor. A cursor consists of a sort key and the number
/// of elements with that sort key to skip. Adding or removing elements with other sort keys
/// therefore does not change the element that the cursor points to.
///
/// The sort keys of a set or hash are unique, so all counts above 0 are equivalent. Its cursor uses
/// the count to identify the tree, because another tree has other sort keys for the same members.
/// Nodes of earlier versions accept such a cursor, and their own cursors have a count of 1.
///
/// The cursor `@N` starts at position N, and continues by position.
///
/// With `reverse`, positions count from the end, and cursors start with `r`.
pub(super) fn read_page(
    view: &mut TransactionView,
    key: &Key,
    cursor: Option<&str>,
    limit: usize,
    reverse: bool,
) -> Result<ElementsOutcome, ViewError> {
    let direction = if reverse { "r" } else { "" };
    let parse = |cursor: &str| {
        let (sort_key, skipped) = cursor.strip_prefix(direction)?.split_once('-')?;
        Some((u128::from_str_radix(sort_key, 16).ok()?, u64::from_str_radix(skipped, 16).ok()?))
    };
    if let Some(cursor) = cursor.and_then(GroupCursor::parse) {
        return read_groups(view, key, cursor, limit);
    }
    let position = cursor.and_then(|cursor| cursor.strip_prefix('@')?.parse::<u64>().ok());
    let cursor = cursor.filter(|_| position.is_none());
    let Some((sort_key, skipped)) = cursor.map_or(Some((0, 0)), parse) else {
        return Ok(ElementsOutcome::BadCursor);
    };

    let Some(value) = view.get(key, Projection::Header)? else {
        return Ok(ElementsOutcome::NotFound);
    };
    let Some(kind) = CollectionKind::of(value.media_type.as_ref()) else {
        return Ok(ElementsOutcome::WrongType);
    };

    let collection = Collection::open(view, key.clone(), kind)?;
    let has_counters = matches!(kind, CollectionKind::Set | CollectionKind::Hash);
    let tree = collection.head.paged().map(|head| hash(head.tree.as_str().as_bytes()) as u64 | 2);
    if has_counters && skipped > 1 && tree != Some(skipped) {
        return Ok(ElementsOutcome::BadCursor);
    }
    let length = collection.len();
    // An inline set is returned whole. Its head does not store the insertion counters, so removing
    // a member would shift the position of a cursor.
    let is_whole = kind == CollectionKind::Set && collection.paged_bytes().is_none();
    let limit = if is_whole { ELEMENTS_MAX } else { limit };
    let position_of = |view: &mut TransactionView, sort_key, is_after: bool| {
        let rank = if is_after == reverse { Collection::rank_of } else { Collection::rank_after };
        rank(&collection, view, sort_key)
            .map(|rank| if reverse { length.saturating_sub(rank) } else { rank })
    };
    let start = match kind {
        _ if is_whole || cursor.is_none() => position.unwrap_or(0).min(length),
        CollectionKind::List => skipped.min(length),
        _ => (position_of(view, sort_key, false)?.saturating_add(skipped))
            .min(position_of(view, sort_key, true)?),
    };
    let (mut json, mut end, mut last_key) = (vec![b'['], start, 0);
    let mut large_element = None;
    let range = start..length.min(start + limit.clamp(1, ELEMENTS_MAX) as u64);
    let range = if reverse { length - range.end..length.saturating_sub(start) } else { range };
    collection.visit(view, range, reverse, |_, element| {
        json.extend((end > start).then_some(b','));
        (end, last_key) = (end + 1, element.sort_key);
        if element.payload.len() > ELEMENTS_PAGE_BYTES_MAX / 4 {
            large_element = Some(Box::new(element));
            return Ok(false);
        }
        element.write_json(kind, &mut json);
        Ok::<_, ViewError>(json.len() < ELEMENTS_PAGE_BYTES_MAX)
    })?;
    let next = match kind {
        _ if end >= length => None,
        _ if position.is_some() => Some(end),
        CollectionKind::List => Some(end),
        _ if has_counters && tree.is_some() => tree,
        _ => Some(end.saturating_sub(position_of(view, last_key, false)?)),
    };
    Ok(ElementsOutcome::Page(ElementsPage {
        kind,
        revision: view.stored_entry(key).map_or(0, |entry| entry.header.revision.0),
        groups_cursor: collection.head.groups.map(|_| GroupCursor::START.to_string()),
        groups: Vec::new(),
        length,
        last_id: (kind == CollectionKind::Stream).then(|| format_stream_id(collection.last_id())),
        json: json.into(),
        large_element,
        next: next.map(|skipped| match position {
            Some(_) => format!("@{skipped}"),
            None => format!("{direction}{last_key:x}-{skipped:x}"),
        }),
    }))
}

fn read_groups(
    view: &mut TransactionView,
    key: &Key,
    cursor: GroupCursor,
    limit: usize,
) -> Result<ElementsOutcome, ViewError> {
    let mut stream = match Collection::open(view, key.clone(), CollectionKind::Stream) {
        Ok(stream) if stream.head.groups.is_some() => stream,
        Ok(_) | Err(ViewError::WrongType) => return Ok(ElementsOutcome::BadCursor),
        Err(error) => return Err(error),
    };

    let (groups, next) = stream.groups(view).export(cursor, limit)?;
    Ok(ElementsOutcome::Page(ElementsPage {
        kind: CollectionKind::Stream,
        revision: view.stored_entry(key).map_or(0, |entry| entry.header.revision.0),
        length: stream.len(),
        last_id: Some(format_stream_id(stream.last_id())),
        json: "[".into(),
        large_element: None,
        next: next.map(|cursor| cursor.to_string()),
        groups_cursor: None,
        groups,
    }))
}

impl AppendStep {
    /// Appends the elements unless the idempotency key has been used. The idempotency record is
    /// stored as a part. It cannot be attached to the batch, because a transaction shares its batch
    /// with other requests.
    pub(super) fn run(
        &self,
        view: &mut TransactionView,
        key: &Key,
    ) -> Result<AppendOutcome, ViewError> {
        // The largest element must fit even if it changes more pages than when it was first added.
        let extra_bytes =
            if self.extras.attached.is_some() { APPEND_OVERHEAD_BYTES_MAX } else { 0 };
        view.with_extra_bytes(extra_bytes, |view| self.append_once(view, key))
    }

    fn append_once(
        &self,
        view: &mut TransactionView,
        key: &Key,
    ) -> Result<AppendOutcome, ViewError> {
        let mut records = Vec::new();
        if let Some((name, hash)) = &self.idempotency {
            // Earlier versions share one record among all collections. It is kept for retries
            // during an upgrade, but it does not cause a mismatch.
            for (name, is_shared) in [(&format!("{}\0{name}", key.as_str()), false), (name, true)] {
                let record_key = idempotency_record_key(name);
                let Some(stored) = view.read_validated_part(&record_key)? else {
                    records.push((record_key, hash));
                    continue;
                };
                match stored.strip_prefix(&hash[..]).and_then(|length| length.try_into().ok()) {
                    Some(length) => {
                        let length = u64::from_le_bytes(length);
                        return Ok(AppendOutcome::Appended { length, replayed: true });
                    }
                    None if is_shared => {}
                    None => return Err(ServiceError::IdempotencyMismatch.into()),
                }
            }
        }
        if let Some(AppendStage::Commit(id)) = &self.extras.stage
            && !self.replace
            && view.contains(key, Permission::Write)?
        {
            return view.delete(&staged_head_key(key, id)).map(|()| AppendOutcome::KeyExists);
        }
        let length = match view.atomically(|view| self.append(view, key)) {
            Ok(length) => length,
            Err(ViewError::WrongType) => return Ok(AppendOutcome::WrongType),
            Err(ViewError::Service(ServiceError::InvalidCollection { reason, .. })) => {
                return Ok(AppendOutcome::Invalid(reason));
            }
            Err(error) => return Err(error),
        };
        for (record_key, hash) in records {
            let stored = Bytes::from([&hash[..], &length.to_le_bytes()].concat());
            let ttl = Ttl::from_seconds(IDEMPOTENCY_KEPT_SECONDS).ok();
            view.write_part(&record_key, Some(stored), ttl)?;
        }
        Ok(AppendOutcome::Appended { length, replayed: false })
    }

    fn append(&self, view: &mut TransactionView, key: &Key) -> Result<u64, ViewError> {
        let elements = self.split_elements()?;
        let mut collection = self.open(view, key)?;
        let _reservation = view.reserve(self.elements.get().len())?;
        let decode = |(index, json): (usize, &RawValue)| {
            Element::from_request(self.kind, json.get())
                .map_err(|problem| invalid(format!("element {index} {problem}")))
        };
        let decoded = elements.into_iter().enumerate().map(decode);
        let attached = self.extras.attached.clone().map(Ok);
        let elements: Vec<_> = decoded.chain(attached).collect::<Result<_, _>>()?;
        for (index, element) in elements.iter().enumerate() {
            if has_members(self.kind) {
                collection.prefetch(view, (&elements, index), |element| {
                    let usage = match self.kind {
                        CollectionKind::Set => MemberUse::Lookup,
                        CollectionKind::SortedSet => MemberUse::MoveTo(element.sort_key),
                        _ => MemberUse::Edit,
                    };
                    (element.member(self.kind), usage)
                })?;
            }
            self.add(view, &mut collection, element.clone())?;
        }
        if let Some(last_id) = &self.last_id {
            let id = parse_stream_id(last_id.as_bytes(), 0)
                .filter(|_| self.kind == CollectionKind::Stream)
                .ok_or_else(|| {
                    invalid("last_id must be an ID, and only a stream has one".into())
                })?;
            collection.set_last_id(collection.last_id().max(id));
        }
        collection.groups(view).import(&self.groups)?;
        if let Some(AppendStage::Build(_)) = self.extras.stage {
            collection.ttl = Ttl::from_seconds(STAGED_COLLECTION_SECONDS).ok();
        } else if let Some(code) = self.ttl_code {
            collection.ttl =
                Some(code).filter(|code| *code > 0).and_then(|c| Ttl::from_code(c).ok());
            collection.is_changed |= collection.exists();
        }
        let length = collection.len();
        collection.save(view).map(|()| length)
    }

    /// Returns the collection to which the elements are added.
    fn open(&self, view: &mut TransactionView, key: &Key) -> Result<Collection, ViewError> {
        let key = match &self.extras.stage {
            Some(AppendStage::Build(id)) => staged_head_key(key, id),
            _ => key.clone(),
        };
        if let Some(name) = &self.extras.name {
            view.keep_name(name.clone())?;
        }
        if let Some(AppendStage::Commit(id)) = &self.extras.stage {
            staging::commit(view, &key, self.kind, id)?;
            self.audit.iter().for_each(|audit| view.audit_on_commit(audit.clone()));
        } else if self.replace {
            view.delete(&key)?;
        }
        Collection::open(view, key, self.kind)
    }

    /// Splits the array, without collecting more elements than the limit allows.
    fn split_elements(&self) -> Result<Vec<&RawValue>, ViewError> {
        let not_an_array = || invalid("elements must be an array".into());
        let mut rest = self.elements.get().trim().strip_prefix('[').ok_or_else(not_an_array)?;
        let mut elements = Vec::new();
        while rest.trim_start() != "]" {
            if elements.len() == ELEMENTS_MAX {
                return Err(invalid(format!("a request can add at most {ELEMENTS_MAX} elements")));
            }
            let mut values = serde_json::Deserializer::from_str(rest).into_iter();
            elements.push(values.next().and_then(Result::ok).ok_or_else(not_an_array)?);
            rest = rest.get(values.byte_offset()..).unwrap_or_default().trim_start();
            rest = rest.strip_prefix(',').unwrap_or(rest);
        }
        Ok(elements)
    }

    fn add(
        &self,
        view: &mut TransactionView,
        collection: &mut Collection,
        element: Element,
    ) -> Result<(), ViewError> {
        view.check_time()?;
        match self.kind {
            CollectionKind::Set => collection.add_member(view, element.payload).map(drop),
            CollectionKind::SortedSet => {
                let previous = collection.sort_key_of(view, &element.payload)?;
                collection.set_score(view, previous, element)
            }
            CollectionKind::Hash => {
                let value = element.fields().nth(1).unwrap_or_default();
                collection.set_field(view, element.member(self.kind), &value).map(drop)
            }
            CollectionKind::Stream => {
                let id = Some(element.sort_key).filter(|id| *id > 0).or(collection.next_id(view));
                let id = id.filter(|id| *id > collection.last_id()).ok_or_else(|| {
                    let last = format_stream_id(collection.last_id());
                    invalid(format!("each ID must be greater than the stream's last ID, {last}"))
                })?;
                collection.insert(view, collection.len(), Element::new(id, element.payload))
            }
            _ => collection.insert(view, if self.at_front { 0 } else { collection.len() }, element),
        }
    }
}

fn invalid(reason: String) -> ViewError {
    ServiceError::InvalidCollection { reason, item: None }.into()
}
