//! Appends elements to a collection for an HTTP request, as a step of a transaction.
//!
//! A collection that needs several requests can be *staged*, so that no client sees it incomplete.
//! Each request with `AppendStage::Build` appends to a hidden key, which expires if the client
//! gives up. The request with `AppendStage::Commit` moves that collection to the real key, and then
//! appends its own elements.

use bytes::Bytes;
use kvstore_types::{
    CollectionKind, Expiry, GroupRecord, IdempotencyKey, Key, RequestHash, Ttl,
    limits::{ELEMENTS_MAX, IDEMPOTENCY_KEPT_SECONDS},
};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{
    collection::Collection,
    element::{Element, format_stream_id, has_members, parse_stream_id},
    fields::FieldTtl,
    part_keys::{idempotency_record_key, staged_head_key},
    prefetch::MemberUse,
    staging::{self, AppendStage},
};
use crate::{
    DeletionAudit, LongName, Permission, ServiceError, TransactionView, ViewError,
    limits::{APPEND_OVERHEAD_BYTES_MAX, STAGED_COLLECTION_SECONDS},
};

/// The value of `AppendStep::ttl_code` that clears the expiry. No TTL has this code.
const NO_TTL_CODE: u64 = 0;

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
    /// The new TTL, encoded by `Ttl::code`. `None` keeps the expiry, and `NO_TTL_CODE` clears it.
    ttl_code: Option<u64>,
    idempotency: Option<(String, [u8; 32])>,
    #[serde(skip)]
    pub(super) extras: AppendExtras,
    /// The line to log if a staged collection replaces a value.
    #[serde(skip)]
    pub(super) audit: Option<DeletionAudit>,
}

/// The state of an idempotency record. A record holds the hash of a request, followed by the length
/// of the collection after that request.
enum IdempotencyRecord {
    /// No append has used the record with this key.
    Unused(Key),
    SameRequest {
        length: u64,
    },
    OtherRequest,
}

/// The result of looking up an append's idempotency key.
enum Attempt {
    /// The append has not been applied yet, and must write these records.
    First { record_keys: Vec<Key> },
    /// The append has been applied, and has left the collection with this length.
    Retry { length: u64 },
}

impl From<AppendElements> for AppendStep {
    fn from(append: AppendElements) -> Self {
        let AppendElements { kind, elements, at_front, replace, last_id, groups, .. } = append;
        let ttl_code = match append.expiry {
            Expiry::Keep => None,
            Expiry::Set(ttl) => Some(ttl.map_or(NO_TTL_CODE, Ttl::code)),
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

impl AppendStep {
    /// Appends the elements unless the idempotency key has been used. The idempotency record is
    /// stored as a hidden entry. It cannot be attached to the batch, because a transaction shares
    /// its batch with other requests.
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
        let record_keys = match self.identify_attempt(view, key)? {
            Attempt::First { record_keys } => record_keys,
            Attempt::Retry { length } => {
                return Ok(AppendOutcome::Appended { length, replayed: true });
            }
        };

        // Without `replace`, a collection that was built in several appends must not overwrite a
        // value.
        if let Some(AppendStage::Commit(id)) = &self.extras.stage
            && !self.replace
            && view.contains(key, Permission::Write)?
        {
            view.delete(&staged_head_key(key, id))?;
            return Ok(AppendOutcome::KeyExists);
        }

        let length = match view.atomically(|view| self.append(view, key)) {
            Ok(length) => length,
            Err(ViewError::WrongType) => return Ok(AppendOutcome::WrongType),
            Err(ViewError::Service(ServiceError::InvalidCollection { reason, .. })) => {
                return Ok(AppendOutcome::Invalid(reason));
            }
            Err(error) => return Err(error),
        };

        if let Some((_, request_hash)) = &self.idempotency {
            for record_key in &record_keys {
                write_record(view, record_key, request_hash, length)?;
            }
        }
        Ok(AppendOutcome::Appended { length, replayed: false })
    }

    /// Reads the idempotency records. Fails if the key was used for a different request.
    fn identify_attempt(
        &self,
        view: &mut TransactionView,
        key: &Key,
    ) -> Result<Attempt, ViewError> {
        let mut record_keys = Vec::new();
        let Some((name, request_hash)) = &self.idempotency else {
            return Ok(Attempt::First { record_keys });
        };

        // The record's name combines the collection's key and the idempotency key. A key cannot
        // contain NUL, so the combination is unambiguous.
        match read_record(view, &format!("{}\0{name}", key.as_str()), request_hash)? {
            IdempotencyRecord::Unused(record_key) => record_keys.push(record_key),
            IdempotencyRecord::SameRequest { length } => return Ok(Attempt::Retry { length }),
            IdempotencyRecord::OtherRequest => return Err(ServiceError::IdempotencyMismatch.into()),
        }

        // Earlier versions name the record after the idempotency key alone. That record is also
        // read and written, for retries during an upgrade. All collections share it, so a different
        // request in that record is not a mismatch.
        match read_record(view, name, request_hash)? {
            IdempotencyRecord::Unused(record_key) => record_keys.push(record_key),
            IdempotencyRecord::SameRequest { length } => return Ok(Attempt::Retry { length }),
            IdempotencyRecord::OtherRequest => {}
        }
        Ok(Attempt::First { record_keys })
    }

    /// Applies the request, and returns the new length of the collection.
    fn append(&self, view: &mut TransactionView, key: &Key) -> Result<u64, ViewError> {
        let json_elements = self.split_elements()?;
        let mut collection = self.open(view, key)?;
        let _reservation = view.reserve(self.elements.get().len())?;
        let elements = self.decode_elements(json_elements)?;

        // A small hash whose TTLs have all passed would be saved as a JSON object, which the next
        // append could not extend.
        let is_expiring =
            |field: &Element| field.deadline().is_some() && !field.has_expired(view.now());
        let has_field_ttls = self.kind == CollectionKind::Hash && elements.iter().any(is_expiring);
        if has_field_ttls && !collection.exists() {
            collection = Collection::empty_with_field_ttls(collection.key, None);
        }

        for (index, element) in elements.iter().enumerate() {
            if has_members(self.kind) {
                collection
                    .prefetch(view, (&elements, index), |element| self.member_use(element))?;
            }
            self.add(view, &mut collection, element.clone())?;
        }

        self.raise_last_id(&mut collection)?;
        collection.groups(view).import(&self.groups)?;
        self.set_expiry(&mut collection)?;

        let length = collection.field_count(view)?;
        collection.save(view)?;
        Ok(length)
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
            if let Some(audit) = &self.audit {
                view.audit_on_commit(audit.clone());
            }
        } else if self.replace {
            view.delete(&key)?;
        }

        Collection::open_for_write(view, key, self.kind)
    }

    /// Splits the array, without collecting more elements than the limit allows.
    fn split_elements(&self) -> Result<Vec<&RawValue>, ViewError> {
        let mut rest = self.elements.get().trim().strip_prefix('[').ok_or_else(not_an_array)?;
        let mut elements = Vec::new();

        while rest.trim_start() != "]" {
            if elements.len() == ELEMENTS_MAX {
                return Err(invalid(format!("a request can add at most {ELEMENTS_MAX} elements")));
            }

            let mut values = serde_json::Deserializer::from_str(rest).into_iter();
            elements.push(values.next().and_then(Result::ok).ok_or_else(not_an_array)?);

            rest = rest.get(values.byte_offset()..).ok_or_else(not_an_array)?.trim_start();
            rest = rest.strip_prefix(',').unwrap_or(rest);
        }
        Ok(elements)
    }

    /// Returns the elements that were sent as JSON, followed by the attached element.
    fn decode_elements(&self, json_elements: Vec<&RawValue>) -> Result<Vec<Element>, ViewError> {
        let mut elements = Vec::new();
        for (index, json) in json_elements.into_iter().enumerate() {
            let element = Element::from_request(self.kind, json.get())
                .map_err(|problem| invalid(format!("element {index} {problem}")))?;
            elements.push(element);
        }

        if let Some(attached) = &self.extras.attached {
            elements.push(attached.clone());
        }
        Ok(elements)
    }

    /// Returns the member of an element, and how adding the element uses it.
    fn member_use<'a>(&self, element: &'a Element) -> (&'a [u8], MemberUse) {
        let usage = match self.kind {
            CollectionKind::Set => MemberUse::Lookup,
            CollectionKind::SortedSet => MemberUse::MoveTo(element.sort_key),
            _ => MemberUse::Edit,
        };

        // The member only guides a prefetch, and `add` rejects an element that has none.
        (element.member(self.kind).unwrap_or_default(), usage)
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
                let (field, value) = element
                    .field_and_value()
                    .ok_or_else(|| invalid("each element must be a field and its value".into()))?;
                let ttl = element.deadline().map_or(FieldTtl::Persist, FieldTtl::Until);
                collection.set_field(view, field, value, ttl).map(drop)
            }
            CollectionKind::Stream => add_stream_entry(view, collection, element),
            _ => collection.insert(view, if self.at_front { 0 } else { collection.len() }, element),
        }
    }

    fn raise_last_id(&self, collection: &mut Collection) -> Result<(), ViewError> {
        let Some(last_id) = &self.last_id else { return Ok(()) };

        // An ID such as `5` means `5-0`.
        let default_sequence = 0;
        match parse_stream_id(last_id.as_bytes(), default_sequence) {
            Some(id) if self.kind == CollectionKind::Stream => {
                collection.set_last_id(collection.last_id().max(id));
                Ok(())
            }
            _ => Err(invalid("last_id must be an ID, and only a stream has one".into())),
        }
    }

    fn set_expiry(&self, collection: &mut Collection) -> Result<(), ViewError> {
        if let Some(AppendStage::Build(_)) = self.extras.stage {
            collection.ttl = Ttl::from_seconds(STAGED_COLLECTION_SECONDS).ok();
            return Ok(());
        }

        let Some(code) = self.ttl_code else { return Ok(()) };
        collection.ttl = if code == NO_TTL_CODE {
            None
        } else {
            Some(Ttl::from_code(code).map_err(|_| invalid("the TTL is invalid".into()))?)
        };

        // The new expiry must be saved even if no element was added, but it must not create the
        // key.
        if collection.exists() {
            collection.is_changed = true;
        }
        Ok(())
    }
}

/// Adds an entry to the end of a stream. An entry whose ID is 0 gets the next ID.
fn add_stream_entry(
    view: &mut TransactionView,
    stream: &mut Collection,
    entry: Element,
) -> Result<(), ViewError> {
    let id = if entry.sort_key > 0 { Some(entry.sort_key) } else { stream.next_id(view) };
    let Some(id) = id.filter(|id| *id > stream.last_id()) else {
        let last = format_stream_id(stream.last_id());
        return Err(invalid(format!("each ID must be greater than the stream's last ID, {last}")));
    };

    stream.insert(view, stream.len(), Element::new(id, entry.payload))
}

fn read_record(
    view: &mut TransactionView,
    name: &str,
    request_hash: &[u8],
) -> Result<IdempotencyRecord, ViewError> {
    let record_key = idempotency_record_key(name);
    let Some(stored) = view.read_validated_part(&record_key)? else {
        return Ok(IdempotencyRecord::Unused(record_key));
    };

    Ok(match stored.split_last_chunk() {
        Some((stored_hash, length)) if stored_hash == request_hash => {
            IdempotencyRecord::SameRequest { length: u64::from_le_bytes(*length) }
        }
        _ => IdempotencyRecord::OtherRequest,
    })
}

fn write_record(
    view: &mut TransactionView,
    record_key: &Key,
    request_hash: &[u8],
    length: u64,
) -> Result<(), ViewError> {
    let stored = Bytes::from([request_hash, &length.to_le_bytes()].concat());
    let ttl = Ttl::from_seconds(IDEMPOTENCY_KEPT_SECONDS).ok();
    view.write_part(record_key, Some(stored), ttl)
}

fn not_an_array() -> ViewError {
    invalid("elements must be an array".into())
}

fn invalid(reason: String) -> ViewError {
    ServiceError::InvalidCollection { reason, item: None }.into()
}
