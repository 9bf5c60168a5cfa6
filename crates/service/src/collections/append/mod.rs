//! Appends elements to a collection for an HTTP request. `routing.rs` receives the request and
//! chooses the node that runs it. This file has the step that runs in the transaction.
//!
//! An append can also build a collection under a hidden key, as `staging.rs` describes.

mod elements;
mod idempotency;
pub(super) mod request;
mod routing;
pub(super) mod staging;

use kvstore_structures::{
    Collection, CommitRevisions, DEFAULT_SEQUENCE, DeletionAudit, Element, MemberUse, Permission,
    ServiceError, TransactionView, ViewError, has_members, parse_stream_id,
    part_keys::staged_head_key,
};
use kvstore_types::{CollectionKind, Condition, Expiry, GroupRecord, Key, Ttl};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use self::{
    elements::{ListEnd, add_element, decode_elements, invalid, split_elements},
    idempotency::{Attempt, identify_attempt, record_key, write_record},
    request::{AppendElements, AppendExtras, AppendOutcome},
    staging::AppendStage,
};
use crate::limits::{APPEND_OVERHEAD_BYTES_MAX, STAGED_COLLECTION_SECONDS};

/// The value of `AppendStep::ttl_code` that clears the expiry. No TTL has this code.
const NO_TTL_CODE: u64 = 0;

/// An append in the form in which a follower can send it to the leader.
#[derive(Serialize, Deserialize)]
struct AppendStep {
    kind: CollectionKind,
    elements: Box<RawValue>,
    at_front: bool,
    replace: bool,
    last_id: Option<String>,
    #[serde(default)]
    groups: Vec<GroupRecord>,
    /// The new TTL, encoded by `Ttl::code`. `None` keeps the expiry, and `NO_TTL_CODE` clears it.
    ttl_code: Option<u64>,
    idempotency: Option<(String, [u8; 32])>,
    #[serde(skip)]
    extras: AppendExtras,
    /// The line to log if a staged collection replaces a value.
    #[serde(skip)]
    audit: Option<DeletionAudit>,
    /// Receives the revision of an append that has a condition.
    #[serde(skip)]
    revisions: CommitRevisions,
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
            revisions: CommitRevisions::default(),
        }
    }
}

impl AppendStep {
    /// Returns the keys to declare for an append to `key`. A transaction that reads an undeclared key
    /// may need a thread and a separate commit, which would slow down an import of small collections.
    fn keys(&self, key: &Key) -> Vec<Key> {
        let mut keys = vec![key.clone()];
        if let Some((name, _)) = &self.idempotency {
            keys.push(record_key(key, name));
        }
        if let Some(AppendStage::Build(id) | AppendStage::Commit(id)) = &self.extras.stage {
            keys.push(staged_head_key(key, id));
        }
        keys
    }

    /// Appends the elements, unless the idempotency key shows that this request has been applied.
    fn run(&self, view: &mut TransactionView, key: &Key) -> Result<AppendOutcome, ViewError> {
        // An attached element was sent as raw bytes and can be as large as a request body. The
        // transaction may then exceed its size limit by the pages and records that hold it.
        let extra_bytes =
            if self.extras.attached.is_some() { APPEND_OVERHEAD_BYTES_MAX } else { 0 };
        view.with_extra_bytes(extra_bytes, |view| self.append_once(view, key))
    }

    fn append_once(
        &self,
        view: &mut TransactionView,
        key: &Key,
    ) -> Result<AppendOutcome, ViewError> {
        if self.extras.condition.is_some() {
            view.commit_alone(&self.revisions);
        }

        let mut new_record = None;
        if let Some((name, request_hash)) = &self.idempotency {
            match identify_attempt(view, key, name, request_hash)? {
                Attempt::First { record_key } => new_record = Some((record_key, request_hash)),
                Attempt::Retry { length, revision } => {
                    let revision = self.extras.condition.and(revision);
                    return Ok(AppendOutcome::Appended { length, replayed: true, revision });
                }
            }
        }

        if let Some(condition) = self.extras.condition
            && !holds(condition, view, key)?
        {
            return Ok(AppendOutcome::ConditionFailed);
        }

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

        if let Some((record_key, request_hash)) = new_record {
            write_record(view, &record_key, request_hash, length)?;
        }
        Ok(AppendOutcome::Appended { length, replayed: false, revision: None })
    }

    /// Applies the request, and returns the new length of the collection.
    fn append(&self, view: &mut TransactionView, key: &Key) -> Result<u64, ViewError> {
        let json_elements = split_elements(&self.elements)?;
        let mut collection = self.open(view, key)?;
        let _reservation = view.reserve(self.elements.get().len())?;
        let mut elements = decode_elements(self.kind, json_elements)?;
        elements.extend(self.extras.attached.clone());

        // A new hash uses field TTLs only if one of them is still in the future. With only passed
        // TTLs, a small hash would be saved as a JSON object, which the next append cannot extend.
        let has_field_ttls = self.kind == CollectionKind::Hash
            && elements
                .iter()
                .any(|field| field.deadline().is_some() && !field.has_expired(view.now()));
        if has_field_ttls && !collection.exists() {
            collection = Collection::empty_with_field_ttls(collection.into_key(), None);
        }

        let list_end = if self.at_front { ListEnd::Front } else { ListEnd::Back };
        for (index, element) in elements.iter().enumerate() {
            if has_members(self.kind) {
                collection
                    .prefetch(view, (&elements, index), |element| self.member_use(element))?;
            }
            add_element(view, &mut collection, element.clone(), list_end)?;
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
            // An audited write needs a separate commit, and a new key has nothing to log.
            let is_replaced = view.contains(&key, Permission::Write)?;
            staging::commit(view, &key, self.kind, id)?;
            if is_replaced && let Some(audit) = &self.audit {
                view.audit_on_commit(audit.clone());
            }
        } else if self.replace {
            view.delete(&key)?;
        }

        Collection::open_for_write(view, key, self.kind)
    }

    /// Returns the member of an element, and how adding the element uses it.
    fn member_use<'a>(&self, element: &'a Element) -> (&'a [u8], MemberUse) {
        let usage = match self.kind {
            CollectionKind::Set => MemberUse::Lookup,
            CollectionKind::SortedSet => MemberUse::MoveTo(element.sort_key),
            _ => MemberUse::Edit,
        };

        // The member only guides a prefetch, and `add_element` rejects an element that has none.
        (element.member(self.kind).unwrap_or_default(), usage)
    }

    fn raise_last_id(&self, collection: &mut Collection) -> Result<(), ViewError> {
        let Some(last_id) = &self.last_id else { return Ok(()) };

        match parse_stream_id(last_id.as_bytes(), DEFAULT_SEQUENCE) {
            Some(id) if self.kind == CollectionKind::Stream => {
                collection.set_last_id(collection.last_id().max(id));
                Ok(())
            }
            _ => Err(invalid("last_id must be an ID, and only a stream has one".into())),
        }
    }

    fn set_expiry(&self, collection: &mut Collection) -> Result<(), ViewError> {
        if let Some(AppendStage::Build(_)) = self.extras.stage {
            collection.set_ttl(Ttl::from_seconds(STAGED_COLLECTION_SECONDS).ok());
            return Ok(());
        }

        let Some(code) = self.ttl_code else { return Ok(()) };
        let ttl = if code == NO_TTL_CODE {
            None
        } else {
            Some(Ttl::from_code(code).map_err(|_| invalid("the TTL is invalid".into()))?)
        };
        collection.set_ttl(ttl);

        // The new expiry must be saved even if no element was added, but it must not create the
        // key.
        if collection.exists() {
            collection.mark_changed();
        }
        Ok(())
    }
}

/// Checks a condition. As in a batch, a hash whose fields have all expired counts as missing.
fn holds(condition: Condition, view: &mut TransactionView, key: &Key) -> Result<bool, ViewError> {
    let exists = match Collection::open(view, key.clone(), CollectionKind::Hash) {
        Ok(hash) => hash.exists() && !hash.has_only_expired_fields(view)?,
        Err(ViewError::WrongType) => true,
        Err(error) => return Err(error),
    };

    match condition {
        Condition::Revision(revision) => Ok(exists && view.is_unchanged(key, Some(revision))?),
        Condition::Present => Ok(exists),
        Condition::Absent => Ok(!exists),
        Condition::UnmodifiedSince(_) => Err(ServiceError::unexpected_outcome().into()),
    }
}
