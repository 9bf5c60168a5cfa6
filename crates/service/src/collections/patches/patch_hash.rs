//! Computes a JSON merge patch on a paged hash without committing it.
//!
//! A patch that sets strings or removes fields changes only their parts. After any other patch, the
//! hash is stored as its document, because a paged hash can hold only strings.

use bytes::Bytes;
use indexmap::IndexMap;
use kvstore_structures::{
    Collection, FieldTtl, MemberUse, SavedForm, ServiceError, TransactionView, ViewError,
};
use kvstore_types::{
    CollectionKind, Edit, Item, Key, MediaType, Patch, PatchError, Value, escape,
    limits::BATCH_ITEMS_MAX,
};

/// The result of a patch.
pub(super) struct PatchedHash {
    pub(super) document: Value,
    /// The changes to the tree, if the hash can stay paged.
    pub(super) paged: Option<PagedWrites>,
    /// Whether any field has a TTL afterward, so that the hash must not be stored as `document`.
    pub(super) has_field_ttls: bool,
}

pub(super) struct PagedWrites {
    pub(super) head: Value,
    pub(super) parts: Vec<Item>,
}

pub(super) enum PatchOutcome {
    Patched(PatchedHash),
    /// The patch does not apply to this hash, which is reported to the client.
    Rejected(PatchError),
}

impl PatchedHash {
    const fn of_document(document: Value) -> Self {
        Self { document, paged: None, has_field_ttls: false }
    }
}

pub(super) fn patch_hash(
    view: &mut TransactionView,
    key: Key,
    patch: &Patch,
) -> Result<PatchOutcome, ViewError> {
    let hash = Collection::open(view, key, CollectionKind::Hash)?;
    if hash.has_only_expired_fields(view)? {
        // A hash whose fields have all expired counts as missing, so that new fields do not inherit
        // the key's TTL.
        return Ok(PatchOutcome::Rejected(PatchError::Absent));
    }

    let Some(current) = live_document(view, &hash)? else {
        let fields = hash.elements();
        let bytes = fields.body().document_bytes().ok_or_else(|| fields.corruption())?;
        return Ok(PatchOutcome::Rejected(PatchError::TooLarge { bytes: bytes as usize }));
    };

    let reservation = view.reserve(patch.memory_bytes(current.len() as u64) as usize)?;
    let Ok(current) = Value::new(current, Some(MediaType::json())) else {
        return Ok(PatchOutcome::Rejected(PatchError::NotJson));
    };
    let document = match patch.apply(Some(current)) {
        Ok(document) => document.keeping(reservation),
        Err(reason) => return Ok(PatchOutcome::Rejected(reason)),
    };

    let Some(fields) = string_fields(patch) else {
        let has_field_ttls = hash.expiry().has_lasting_deadlines(view)?;
        return Ok(PatchOutcome::Patched(PatchedHash { document, paged: None, has_field_ttls }));
    };

    patch_fields(view, hash, &fields, document).map(PatchOutcome::Patched)
}

/// Sets fields, or removes those without a value. `document` is the JSON object after the patch.
fn patch_fields(
    view: &mut TransactionView,
    mut hash: Collection,
    fields: &[(Bytes, Option<Bytes>)],
    document: Value,
) -> Result<PatchedHash, ViewError> {
    let used_field_ttls = hash.uses_field_ttls();
    for (index, (field, value)) in fields.iter().enumerate() {
        hash.prefetch(view, (fields, index), |(field, _)| (field, MemberUse::Edit))?;
        match value {
            Some(value) => hash.set_field(view, field, value, FieldTtl::Persist)?,
            None => hash.remove_field(view, field)?,
        };
    }

    Ok(match hash.saved_form(view)? {
        SavedForm::Nothing => PatchedHash::of_document(json_value("{}".into())?),
        SavedForm::Document(json) => PatchedHash::of_document(json_value(json)?),
        SavedForm::Head(head) => {
            // A field that has lost its TTL has moved, so the patched object has another order.
            let reordered = if used_field_ttls { live_document(view, &hash)? } else { None };
            let head = Value::new(head, Some(CollectionKind::Hash.media_type()))
                .map_err(|_| ServiceError::unexpected_outcome())?;
            let document = match reordered {
                Some(json) => json_value(json)?,
                None => document,
            };

            PatchedHash {
                document,
                has_field_ttls: hash.expiry().has_lasting_deadlines(view)?,
                paged: Some(PagedWrites { head, parts: view.part_writes() }),
            }
        }
    })
}

/// The patch changes the hash, which confirms the expiry of the omitted fields.
fn live_document(
    view: &mut TransactionView,
    hash: &Collection,
) -> Result<Option<Bytes>, ViewError> {
    let expired = hash.expiry().unconfirmed_ranks(view)?;
    hash.document_without(view, expired)
}

fn json_value(json: Bytes) -> Result<Value, ServiceError> {
    Value::new(json, Some(MediaType::json())).map_err(|_| ServiceError::unexpected_outcome())
}

/// Returns the fields of a merge patch that only sets strings or removes fields (`None`). Returns
/// `None` for any other patch, for a very large one, and if a paged hash would not return one of
/// the strings exactly.
fn string_fields(patch: &Patch) -> Option<Vec<(Bytes, Option<Bytes>)>> {
    let Edit::Merge(json) = &patch.edit else { return None };
    // Each field has at least two quotes. This bounds the memory of the parsed patch.
    if json.bytes().filter(|byte| *byte == b'"').count() > BATCH_ITEMS_MAX * 16 {
        return None;
    }

    let fields: IndexMap<String, Option<String>> = serde_json::from_str(json).ok()?;
    if fields.len() >= BATCH_ITEMS_MAX {
        return None;
    }

    let mut converted = Vec::new();
    for (field, value) in fields {
        let value = match value {
            Some(value) => Some(to_exact_bytes(&value)?),
            None => None,
        };
        converted.push((to_exact_bytes(&field)?, value));
    }
    Some(converted)
}

/// Unescapes a string. Returns `None` if escaping the result would give a different string.
fn to_exact_bytes(text: &str) -> Option<Bytes> {
    let bytes = Bytes::from(escape::to_bytes(text));
    let is_exact = escape::to_text(&bytes) == text;
    is_exact.then_some(bytes)
}
