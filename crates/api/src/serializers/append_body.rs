//! Parses and validates the body of a request that appends to a collection. The service validates
//! the individual elements, because their form depends on the collection's type.

use kvstore_service::{AppendElements, AppendExtras, AppendStage};
use kvstore_types::{CollectionKind, Expiry, GroupRecord, Key, Ttl, limits::ELEMENTS_MAX};

use super::{
    entry_metadata::read_expires_at, json, redis_name::read_redis_name, ttl_input::TtlInput,
};
use crate::problem::{ApiProblem, ProblemKind, ValidationErrors};

const FIELDS: [&str; 11] = [
    "type",
    "elements",
    "front",
    "replace",
    "last_id",
    "groups",
    "ttl",
    "expires_at",
    "redis_name",
    "stage",
    "commit",
];

/// The elements and options of an append.
pub(crate) struct ParsedAppendBody {
    /// The append, without its idempotency key and its attachment.
    pub(crate) append: AppendElements,
    /// The number of elements and group records.
    pub(crate) count: usize,
}

/// Parses the JSON body of an append.
///
/// # Errors
/// Returns 400 with a list of the validation errors.
pub(crate) fn parse_append(body: &[u8], key: &Key) -> Result<ParsedAppendBody, ApiProblem> {
    let text = json::text(body)?;
    json::check_syntax(text)?;

    let mut errors = ValidationErrors::default();
    let parsed = read_fields(text, key, &mut errors);
    parsed
        .filter(|_| errors.count() == 0)
        .ok_or_else(|| ApiProblem::with_errors(ProblemKind::BadBody, errors))
}

fn read_fields(text: &str, key: &Key, errors: &mut ValidationErrors) -> Option<ParsedAppendBody> {
    let [
        kind,
        elements,
        front,
        replace,
        last_id,
        groups,
        ttl,
        expires_at,
        redis_name,
        stage,
        commit,
    ] = json::fields(text, "", &FIELDS, errors)?;
    let at = |name: &'static str| move || json::pointer("", name);
    if kind.is_none() {
        errors.push("/type", "the field is missing");
    }
    let names = "list, set, zset, stream or hash";
    let name = kind.and_then(|raw| json::field::<String>(raw, at("type"), names, errors));
    let kind = name.as_deref().and_then(CollectionKind::from_name);
    if name.is_some() && kind.is_none() {
        errors.push("/type", format!("must be {names}"));
    }
    let too_long = |count| format!("contains {count} elements, but the limit is {ELEMENTS_MAX}");
    let count =
        json::elements(elements, "elements", ELEMENTS_MAX, too_long, errors).map(|all| all.len());
    let [at_front, replace, commit] = [(front, "front"), (replace, "replace"), (commit, "commit")]
        .map(|(raw, name)| {
            raw.and_then(|raw| json::field(raw, at(name), "true or false", errors)).unwrap_or(false)
        });
    let last_id: Option<String> =
        last_id.and_then(|raw| json::field(raw, at("last_id"), "a string such as \"1-0\"", errors));
    let groups: Vec<GroupRecord> = groups
        .filter(|_| json::elements(groups, "groups", ELEMENTS_MAX, too_long, errors).is_some())
        .and_then(|raw| {
            json::field(raw, at("groups"), "an array of consumer group records", errors)
        })
        .unwrap_or_default();
    let deadline = read_expires_at(expires_at, "", errors).map(Ttl::until);
    let expiry = match ttl.and_then(|raw| TtlInput::read(raw, "", errors)) {
        None if deadline.is_some() => Expiry::Set(deadline),
        Some(TtlInput::Keep) => Expiry::Keep,
        ttl => TtlInput::expiry_for_patch(ttl, String::new, errors),
    };
    if commit && stage.is_none() {
        errors.push("/commit", "requires stage");
    }
    let stage = stage.and_then(|raw| json::field(raw, at("stage"), "a string", errors));
    let extras = AppendExtras {
        name: redis_name.and_then(|raw| read_redis_name(raw, key, "", errors)),
        attached: None,
        stage: stage.map(if commit { AppendStage::Commit } else { AppendStage::Build }),
    };

    let kind = kind?;
    if at_front && kind != CollectionKind::List {
        errors.push("/front", "only a list supports front");
    }
    if last_id.is_some() && kind != CollectionKind::Stream {
        errors.push("/last_id", "only a stream has a last ID");
    }
    if !groups.is_empty() && kind != CollectionKind::Stream {
        errors.push("/groups", "only a stream has consumer groups");
    }
    let count = count? + groups.len();
    let elements = elements?.to_owned();
    let append = AppendElements {
        key: key.clone(),
        kind,
        elements,
        at_front,
        replace,
        last_id,
        groups,
        expiry,
        idempotency: None,
        extras,
    };
    Some(ParsedAppendBody { append, count })
}
