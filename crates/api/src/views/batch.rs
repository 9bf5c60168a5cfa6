//! `POST /kv/batch/` applies multiple writes atomically.

use axum_core::{body::Body, extract::Request};
use http::StatusCode;
use kvstore_service::{BatchExtras, BatchItemOutcome, BatchOutcome, Reservation};
use kvstore_types::{FailedCondition, FailedPatch, Key, Revision};

#[cfg(test)]
use crate::serializers::{examples, parameters, schemas};
use crate::{
    problem::{ApiProblem, ProblemKind, ValidationErrors},
    request::{
        attachment, conditions,
        headers::{idempotency_key, prefers_minimal, write_source},
        query::Query,
    },
    response::{Response, headers},
    serializers::{
        batch_items::parse_batch,
        entry::{ArrayElement, array_body, write_escaped},
        redis_name::check_entry_count,
    },
    state::RequestContext,
};

/// Store, patch, delete and check multiple keys atomically
///
/// Each item must have exactly one of `value`, `merge`, `increment`, `"delete": true` or
/// `"check": true`. `merge` and `increment` work as they do in a PATCH request. An item with a
/// `value` may be a whole entry, as in a PUT request.
///
/// The response contains one result per item, in request order. With `Prefer: return=minimal`, it
/// contains only the number of items and the batch's revision. The revision is omitted if the batch
/// changed nothing.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/kv-store/v1/kv/batch/",
    tag = "values",
    params(parameters::BatchHeaders, parameters::ImportHeader),
    request_body(content = schemas::BatchBody, description = "1 to 10,000 items with distinct keys", examples(
        ("a_batch" = (summary = "Store two values, one with a TTL of one hour", value = json!({ "items": [
            { "key": "fruit/apple", "value": "red" }, { "key": "fruit/lemon", "value": "yellow", "ttl": 3600 },
        ] }))),
        ("patches" = (summary = "Decrement an existing stock count and update an order", value = json!({ "items": [
            { "key": "stock/apple", "increment": -1, "if_match": "*" }, { "key": "order/17", "merge": { "state": "paid" }, "ttl": null },
            { "key": "orders/today", "increment": 1, "initial_ttl": 86400 },
        ] }))),
        ("conditions" = (summary = "Store one key and delete another if a third key has a \
            specific revision", value = json!({ "items": [
            { "key": "fruit/plum", "value": "blue", "if_none_match": "*" }, { "key": "fruit/lemon", "delete": true },
            { "key": "fruit/apple", "check": true, "if_match": 42 },
        ] }))),
    )),
    responses(
        (status = 200, description = "All items were applied", body = schemas::BatchAnswer, headers(("Preference-Applied")), examples(
            ("entries" = (summary = "Two stored values, in request order", value = json!([
                examples::entry("fruit/apple", "red", 1, 42),
                examples::with_field(examples::entry("fruit/lemon", "yellow", 1, 42), "expires_at", "2026-11-22T22:00:00.000000Z"),
            ]))),
            ("mixed" = (summary = "The results of a put, a delete and a check", value = json!([
                examples::entry("fruit/plum", "blue", 1, 43), { "key": "fruit/lemon", "deleted": true }, { "key": "fruit/apple", "checked": true },
            ]))),
            ("minimal" = (summary = "With `Prefer: return=minimal`", value = json!({ "count": 2, "revision": 42 }))),
        )),
    ),
))]
pub(crate) async fn batch(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    let (parts, body) = request.into_parts();
    Query::parse(parts.uri.query(), &[])?;
    conditions::reject_on_batch(&parts.headers)?;
    let idempotency_key = idempotency_key(&parts.headers)?;
    let source = write_source(&parts.headers)?;

    let (received, attachment) = attachment::receive_document(api, &parts.headers, body).await?;
    let (batch, names) = parse_batch(
        &received.bytes,
        attachment,
        idempotency_key,
        api.session.limits().value_bytes_max,
    )?;
    api.set_body_key(batch.items().first().map(|item| &item.key));

    check_entry_count(batch.items().len() + names.len() + source.silencing_items(&batch).len())?;

    let name_bytes: usize = names.iter().map(|name| name.name().len()).sum();
    let bytes = batch.weight() + name_bytes;
    let reservation = received.into_batch_reservation(batch.items().len(), bytes).await?;

    match api.session.batch(batch, BatchExtras { names, source }).await? {
        BatchOutcome::Committed { revision, items, replayed } => {
            let minimal = prefers_minimal(&parts.headers);
            let expires = items.iter().any(has_expiry);
            let body = if minimal {
                minimal_body(items.len(), revision)
            } else {
                results_body(items, reservation)
            };

            let mut response = headers::kv_json(StatusCode::OK, body);
            let headers = response.headers_mut();
            headers::set_idempotency_replayed(headers, replayed);
            if expires {
                headers::no_store(headers);
            }
            headers::set_preference_applied(headers, minimal);
            Ok(response)
        }
        BatchOutcome::ConditionFailed(failed) => Err(conditions_failed(&failed)),
        BatchOutcome::PatchConflict(conflicts) => Err(patch_conflicts(&conflicts)),
    }
}

fn has_expiry(item: &BatchItemOutcome) -> bool {
    matches!(item, BatchItemOutcome::Stored(entry) if entry.header.expires_at.is_some())
}

fn minimal_body(count: usize, revision: Option<Revision>) -> Body {
    let revision_field =
        revision.map_or(String::new(), |revision| format!(",\"revision\":{revision}"));
    Body::from(format!("{{\"count\":{count}{revision_field}}}"))
}

fn results_body(items: Vec<BatchItemOutcome>, reservation: Reservation) -> Body {
    let elements = items.into_iter().map(result_element).collect();
    array_body(b"[".to_vec(), elements, b"]".to_vec(), reservation)
}

fn result_element(item: BatchItemOutcome) -> ArrayElement {
    match item {
        BatchItemOutcome::Stored(entry) => ArrayElement::Entry(entry),
        BatchItemOutcome::Deleted { key, existed } => {
            key_result(&key, &format!("\"deleted\":{existed}"))
        }
        BatchItemOutcome::Checked(key) => key_result(&key, "\"checked\":true"),
    }
}

/// Returns an object that contains the key and `field`, which is already serialized.
fn key_result(key: &Key, field: &str) -> ArrayElement {
    let mut out = b"{\"key\":\"".to_vec();
    write_escaped(&mut out, key.as_str());
    out.extend_from_slice(b"\",");
    out.extend_from_slice(field.as_bytes());
    out.push(b'}');
    ArrayElement::Json(out)
}

fn conditions_failed(failed: &[FailedCondition]) -> ApiProblem {
    let mut errors = ValidationErrors::default();
    for FailedCondition { index, current } in failed {
        let detail = match current {
            Some(header) => {
                format!("the precondition failed: the key has revision {}", header.revision)
            }
            None => "the precondition failed: the key does not exist".to_owned(),
        };
        errors.push(format!("/items/{index}"), detail);
    }

    ApiProblem::with_errors(ProblemKind::PreconditionFailed, errors)
}

fn patch_conflicts(conflicts: &[FailedPatch]) -> ApiProblem {
    let mut errors = ValidationErrors::default();
    for FailedPatch { index, reason } in conflicts {
        errors.push(format!("/items/{index}"), format!("the patch cannot be applied: {reason}"));
    }
    ApiProblem::with_errors(ProblemKind::PatchConflict, errors)
}
