//! Parses and validates the body of a request that appends to a collection. The service validates
//! the individual elements, because their form depends on the collection's type.

use kvstore_service::{AppendElements, AppendExtras, AppendStage};
use kvstore_types::{
    CollectionKind, Condition, Expiry, GroupRecord, Key, Revision, Ttl, limits::ELEMENTS_MAX,
};
use serde_json::value::RawValue;

use super::{
    entry_metadata::read_expires_at,
    json::{self, ROOT},
    redis_name::read_redis_name,
    ttl_input::TtlInput,
};
use crate::{
    problem::{ApiProblem, ProblemKind, ValidationErrors},
    request::conditions,
};

const FIELDS: [&str; 13] = [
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
    "if_match",
    "if_none_match",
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
    match read_fields(text, key, &mut errors) {
        Some(parsed) if errors.count() == 0 => Ok(parsed),
        _ => Err(ApiProblem::with_errors(ProblemKind::BadBody, errors)),
    }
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
        if_match,
        if_none_match,
    ] = json::fields(text, ROOT, &FIELDS, errors)?;

    let kind = read_kind(kind, errors);
    let element_count = bounded_length(elements, "elements", errors);
    let at_front = read_flag(front, "front", errors);
    let replace = read_flag(replace, "replace", errors);
    let commit = read_flag(commit, "commit", errors);
    let last_id: Option<String> =
        json::optional_field(last_id, ROOT, "last_id", "a string such as \"1-0\"", errors);
    let groups = groups.and_then(|raw| read_groups(raw, errors)).unwrap_or_default();
    let expiry = read_expiry(ttl, expires_at, errors);

    let stage = read_stage(stage, commit, errors);
    let extras = AppendExtras {
        is_from_redis: false,
        name: redis_name.and_then(|raw| read_redis_name(raw, key, ROOT, errors)),
        attached: None,
        stage,
        condition: read_condition(if_match, if_none_match, errors),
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

    let count = element_count? + groups.len();
    let append = AppendElements {
        key: key.clone(),
        kind,
        elements: elements?.to_owned(),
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

fn read_kind(raw: Option<&RawValue>, errors: &mut ValidationErrors) -> Option<CollectionKind> {
    const NAMES: &str = "list, set, zset, stream or hash";

    let name: String = json::required_field(raw, ROOT, "type", NAMES, errors)?;
    let kind = CollectionKind::from_name(&name);
    if kind.is_none() {
        errors.push("/type", format!("must be {NAMES}"));
    }
    kind
}

/// Reads a boolean field, which is false if it is omitted or invalid.
fn read_flag(raw: Option<&RawValue>, name: &str, errors: &mut ValidationErrors) -> bool {
    json::optional_field(raw, ROOT, name, "true or false", errors).unwrap_or(false)
}

fn read_groups(raw: &RawValue, errors: &mut ValidationErrors) -> Option<Vec<GroupRecord>> {
    bounded_length(Some(raw), "groups", errors)?;
    json::field(raw, || json::pointer(ROOT, "groups"), "an array of consumer group records", errors)
}

/// Reads the expiry. `ttl` takes precedence over `expires_at`.
fn read_expiry(
    ttl: Option<&RawValue>,
    expires_at: Option<&RawValue>,
    errors: &mut ValidationErrors,
) -> Expiry {
    let deadline = read_expires_at(expires_at, ROOT, errors).map(Ttl::until);
    let ttl = ttl.and_then(|raw| TtlInput::read(raw, ROOT, errors));

    match ttl {
        None if deadline.is_some() => Expiry::Set(deadline),
        Some(TtlInput::Keep) => Expiry::Keep,
        // Apart from "keep", an append treats `ttl` as a patch does.
        ttl => TtlInput::expiry_for_patch(ttl, || ROOT.to_owned(), errors),
    }
}

/// Reads `stage`, which names a hidden copy of the collection that several appends can build up.
/// `commit` moves that copy to the key.
fn read_stage(
    raw: Option<&RawValue>,
    commit: bool,
    errors: &mut ValidationErrors,
) -> Option<AppendStage> {
    if commit && raw.is_none() {
        errors.push("/commit", "requires stage");
    }

    let name = json::optional_field(raw, ROOT, "stage", "a string", errors)?;
    Some(if commit { AppendStage::Commit(name) } else { AppendStage::Build(name) })
}

/// Reads `if_match` and `if_none_match`, which mean the same as in a batch item.
fn read_condition(
    if_match: Option<&RawValue>,
    if_none_match: Option<&RawValue>,
    errors: &mut ValidationErrors,
) -> Option<Condition> {
    let tag = |raw: &RawValue| serde_json::from_str::<String>(raw.get()).unwrap_or_default();

    let (field, condition) = match (if_match, if_none_match) {
        (None, None) => return None,
        (Some(_), Some(_)) => {
            ("if_none_match", Err("if_match and if_none_match cannot be combined"))
        }
        (Some(raw), None) => match raw.get().parse() {
            Ok(revision) => ("if_match", Ok(Condition::Revision(Revision(revision)))),
            Err(_) => ("if_match", conditions::if_match(&tag(raw))),
        },
        (None, Some(raw)) => ("if_none_match", conditions::if_none_match(&tag(raw))),
    };
    json::ok_or_record(condition, || json::pointer(ROOT, field), errors)
}

/// Returns the length of the array `name`, or records an error if it is missing, is not an array or
/// is too long.
fn bounded_length(
    raw: Option<&RawValue>,
    name: &str,
    errors: &mut ValidationErrors,
) -> Option<usize> {
    let elements = json::elements(
        raw,
        name,
        ELEMENTS_MAX,
        |count| format!("contains {count} elements, but the limit is {ELEMENTS_MAX}"),
        errors,
    )?;
    Some(elements.len())
}
