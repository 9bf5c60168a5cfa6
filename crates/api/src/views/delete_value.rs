//! `DELETE /kv/<key>/` deletes one key.

use axum_core::{body::Body, extract::Request};
use http::{HeaderMap, HeaderValue, StatusCode};
use kvstore_service::{DeleteOutcome, DeleteValue};
use kvstore_types::Key;

use super::{
    read_value::not_found,
    write_response::{condition_failed, with_key_header},
};
#[cfg(test)]
use crate::serializers::parameters;
use crate::{
    problem::ApiProblem,
    request::{conditions, headers::idempotency_key, key},
    response::{Response, headers},
    state::RequestContext,
};

/// Delete a key
#[cfg_attr(test, utoipa::path(
    delete,
    path = "/kv-store/v1/kv/{key}/",
    tag = "values",
    params(parameters::KeyInPath, parameters::WriteHeaders),
    responses(
        (status = 204, description = "The key was deleted"),
    ),
))]
pub(crate) async fn delete_value(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    let (key, _) = key::key_and_query(request.uri(), &[])?;
    with_key_header(delete(api, &key, request.headers()).await, &key)
}

async fn delete(
    api: &RequestContext<'_>,
    key: &Key,
    headers: &HeaderMap,
) -> Result<Response, ApiProblem> {
    let condition = conditions::parse_write_condition(headers)?;
    let idempotency_key = idempotency_key(headers)?;

    let delete = DeleteValue { key: key.clone(), condition, idempotency_key };
    match api.session.delete_value(delete).await? {
        DeleteOutcome::Deleted { replayed } => {
            let mut response = headers::kv(StatusCode::NO_CONTENT, Body::empty());
            headers::set_idempotency_replayed(response.headers_mut(), replayed);
            Ok(response)
        }
        DeleteOutcome::NotFound { replayed: false } => Err(not_found()),
        DeleteOutcome::NotFound { replayed: true } => {
            Err(not_found().header(headers::IDEMPOTENCY_REPLAYED, HeaderValue::from_static("true")))
        }
        DeleteOutcome::ConditionFailed(current) => Err(condition_failed(current.as_ref())),
    }
}
