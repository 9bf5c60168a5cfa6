//! `DELETE /kv/?prefix=`: deletes the keys of a range, a batch at a time.

use axum::{body::Body, extract::Request};
use http::{HeaderMap, StatusCode};

use super::read_range::{key_parameter, key_range, write_cursor_fields};
use crate::{
    problem::{Kind, Problem},
    request::query::{Query, bad_query},
    response::{Response, headers},
    serializers::{parameters, schemas},
    state::Api,
};

/// Delete the keys of a range
///
/// Deletes the next 10,000 keys, all or none of them, and says how many there were. Where `has_more` is true, go on with `next_cursor`. At
/// least one of `prefix`, `start` and `end` must be there. A key that is created meanwhile may stay.
#[utoipa::path(
    delete,
    path = "/kv-store/v1/kv/",
    tag = "values",
    params(parameters::DeleteRangeOptions),
    responses(
        (status = 200, description = "How many keys were deleted", body = schemas::DeletedKeys, examples(
            ("deleted" = (summary = "All of them", value = json!({ "deleted": 3, "has_more": false }))),
        )),
    ),
)]
pub(crate) async fn delete_range(api: &Api<'_>, request: Request) -> Result<Response, Problem> {
    reject_conditions(request.headers())?;
    let query = Query::parse(request.uri().query(), &["prefix", "start", "end", "cursor"])?;
    // A variable that is not set must not delete everything.
    if let Some(name) =
        ["prefix", "start", "end", "cursor"].into_iter().find(|name| query.get(name) == Some(""))
    {
        return Err(bad_query(format!("{name} is empty; leave it out, or say what it is to be.")));
    }
    if ["prefix", "start", "end"].into_iter().all(|name| query.get(name).is_none()) {
        return Err(bad_query(
            "Say which keys to delete, with prefix, start or end; or one with key.".to_owned(),
        ));
    }
    let result =
        api.service.delete_range(key_range(&query)?, key_parameter(&query, "cursor")?).await?;
    let mut out = format!("{{\"deleted\":{}", result.deleted).into_bytes();
    write_cursor_fields(&mut out, result.next.as_ref());
    Ok(headers::kv_json(StatusCode::OK, Body::from(out)))
}

fn reject_conditions(headers: &HeaderMap) -> Result<(), Problem> {
    match headers
        .keys()
        .map(http::HeaderName::as_str)
        .find(|name| name.starts_with("if-") || *name == "idempotency-key")
    {
        None => Ok(()),
        Some(name) => Err(Problem::new(
            Kind::BadCondition,
            format!(
                "The header {name} is not taken here: the keys of a range are deleted whatever they hold."
            ),
        )),
    }
}
