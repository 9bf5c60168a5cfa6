//! `DELETE /kv/?prefix=` deletes a range of keys, one batch per request.

use axum_core::{body::Body, extract::Request};
use http::{HeaderMap, StatusCode};

use super::{
    range_parameters::{key_parameter, key_range},
    read_range::write_cursor_fields,
};
#[cfg(test)]
use crate::serializers::{parameters, schemas};
use crate::{
    problem::{ApiProblem, ProblemKind},
    request::query::{Query, bad_query},
    response::{Response, headers},
    state::RequestContext,
};

const PARAMETERS: [&str; 4] = ["prefix", "start", "end", "cursor"];

/// Delete a range of keys
///
/// Atomically deletes up to 10,000 keys and returns how many were deleted. If `has_more` is true,
/// send the request again with `next_cursor` as the cursor. At least one of `prefix`, `start` and
/// `end` is required. Keys that are created concurrently may not be deleted.
#[cfg_attr(test, utoipa::path(
    delete,
    path = "/kv-store/v1/kv/",
    tag = "values",
    params(parameters::DeleteRangeOptions),
    responses(
        (status = 200, description = "The number of deleted keys", body = schemas::DeletedKeys, examples(
            ("deleted" = (summary = "All keys in the range were deleted", value = json!({ "deleted": 3, "has_more": false }))),
        )),
    ),
))]
pub(crate) async fn delete_range(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    reject_conditions(request.headers())?;
    let query = Query::parse(request.uri().query(), &PARAMETERS)?;
    require_explicit_range(&query)?;

    let range = key_range(&query)?;
    let cursor = key_parameter(&query, "cursor")?;
    let result = api.session.delete_range(range, cursor).await?;

    let mut out = format!("{{\"deleted\":{}", result.deleted).into_bytes();
    write_cursor_fields(&mut out, result.next.as_ref());
    Ok(headers::kv_json(StatusCode::OK, Body::from(out)))
}

fn require_explicit_range(query: &Query<'_>) -> Result<(), ApiProblem> {
    // Reject empty parameters, so that an unset variable in a script cannot delete every key.
    if let Some(name) = PARAMETERS.into_iter().find(|name| query.get(name) == Some("")) {
        return Err(bad_query(format!("{name} is empty. Specify a value or omit the parameter.")));
    }

    if ["prefix", "start", "end"].into_iter().all(|name| query.get(name).is_none()) {
        return Err(bad_query(
            "Specify the keys to delete with prefix, start or end, or a single key with key."
                .to_owned(),
        ));
    }
    Ok(())
}

fn reject_conditions(headers: &HeaderMap) -> Result<(), ApiProblem> {
    let unsupported = headers
        .keys()
        .map(http::HeaderName::as_str)
        .find(|name| name.starts_with("if-") || *name == "idempotency-key");

    match unsupported {
        None => Ok(()),
        Some(name) => Err(ApiProblem::new(
            ProblemKind::BadCondition,
            format!(
                "The header {name} is not supported here because range deletes are unconditional."
            ),
        )),
    }
}
