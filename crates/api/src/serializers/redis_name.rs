//! Parses the field `redis_name`, which carries the original name of a shortened key.

use kvstore_service::LongName;
use kvstore_types::{Key, escape, limits::BATCH_ITEMS_MAX};
use serde_json::value::RawValue;

use super::json::{self, JsonString};
use crate::problem::{ApiProblem, ProblemKind, ValidationErrors};

/// Returns the name, or records an error if it does not belong to the key.
pub(super) fn read_redis_name(
    raw: &RawValue,
    key: &Key,
    at: &str,
    errors: &mut ValidationErrors,
) -> Option<LongName> {
    let JsonString(text) =
        json::field(raw, || json::pointer(at, "redis_name"), "a string", errors)?;

    let name = LongName::new(key, &escape::to_bytes(&text));
    if name.is_none() {
        errors.push(
            json::pointer(at, "redis_name"),
            "the key is not the shortened form of this Redis name",
        );
    }
    name
}

/// Checks the number of entries that a request writes. The caller must include the hidden
/// ones, which store an original name or keep a key under `pubsub:` from being published.
pub(crate) fn check_entry_count(entries: usize) -> Result<(), ApiProblem> {
    if entries <= BATCH_ITEMS_MAX {
        return Ok(());
    }

    let detail = format!(
        "A request can have {BATCH_ITEMS_MAX} items. Each redis_name counts as another item, and \
         so can a key under pubsub: that is not published."
    );
    Err(ApiProblem::new(ProblemKind::TooLarge, detail))
}
