//! `POST /restore/` writes exported entries back with all their metadata.

use axum_core::{body::Body, extract::Request};
use http::StatusCode;
use kvstore_service::Channel;
use kvstore_types::{FailedCondition, RestoreOutcome};

#[cfg(test)]
use crate::serializers::{examples, schemas};
use crate::{
    problem::{ApiProblem, ProblemKind, ValidationErrors},
    request::{attachment, conditions, query::Query},
    response::{Response, headers},
    serializers::{redis_name::check_entry_count, restore_items::parse_restore},
    state::RequestContext,
};

/// Restore exported entries
///
/// Writes entries with their original versions, revisions and timestamps. The batch is applied
/// atomically, and only if the store's last applied revision equals `if_applied_revision`. This
/// guarantees that nothing other than the restore has written to the store since it was empty.
/// Entries that have already been restored are skipped, so you can safely retry a batch.
///
/// An entry may also have the field `redis_name`, as in a batch.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/kv-store/v1/restore/",
    tag = "operation",
    request_body(content = schemas::RestoreBody, description = "1 to 10,000 entries with distinct \
        keys", examples(
        ("an_export" = (summary = "Restore two entries into an empty store", value = json!({
            "if_applied_revision": 0,
            "items": [examples::entry("restored:1", "Ada", 3, 42), examples::entry("restored:2", "Grace", 1, 40)],
        }))),
    )),
    responses(
        (status = 200, description = "All entries were restored", body = schemas::RestoreAnswer, examples(
            ("restored" = (summary = "Both entries were restored", value = json!({ "count": 2, "applied_revision": 42 }))),
        )),
    ),
))]
pub(crate) async fn restore(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    let (parts, body) = request.into_parts();
    Query::parse(parts.uri.query(), &[])?;
    conditions::reject_on_batch(&parts.headers)?;

    let (received, attachment) = attachment::receive_document(api, &parts.headers, body).await?;
    let (batch, names) = parse_restore(&received.bytes, attachment)?;
    api.set_body_key(batch.items().first().map(|item| &item.key));

    let count = batch.items().len();
    let notes = batch.items().iter().filter_map(|item| Channel::from_key(&item.key)).count();
    check_entry_count(count + names.len() + notes)?;
    let name_bytes: usize = names.iter().map(|name| name.name().len()).sum();
    let _reservation = received.into_batch_reservation(count, batch.weight() + name_bytes).await?;

    let expected = batch.expected();
    match api.session.restore(batch, &names).await? {
        RestoreOutcome::Restored { applied } => {
            let document = format!("{{\"count\":{count},\"applied_revision\":{applied}}}");
            Ok(headers::kv_json(StatusCode::OK, Body::from(document)))
        }
        RestoreOutcome::RevisionMismatch { applied } => Err(ApiProblem::new(
            ProblemKind::PreconditionFailed,
            format!(
                "The store's last applied revision is {applied} instead of {expected}, so \
                 something else has written to it. Restore into an empty store, and stop all \
                 other writers until the restore is complete."
            ),
        )),
        RestoreOutcome::Occupied(failed) => Err(keys_occupied(&failed)),
        RestoreOutcome::Ahead(indexes) => Err(timestamps_ahead(&indexes)),
    }
}

fn keys_occupied(failed: &[FailedCondition]) -> ApiProblem {
    let mut errors = ValidationErrors::default();
    for FailedCondition { index, current } in failed {
        let revision_note = current
            .map_or_else(String::new, |header| format!(" with revision {}", header.revision));
        errors.push(
            format!("/items/{index}/key"),
            format!("the key already has a different entry{revision_note}"),
        );
    }

    ApiProblem::with_errors(ProblemKind::PreconditionFailed, errors)
}

fn timestamps_ahead(indexes: &[usize]) -> ApiProblem {
    let mut errors = ValidationErrors::default();
    for index in indexes {
        errors.push(
            format!("/items/{index}/updated_at"),
            "the timestamp is more than one hour ahead of this server's clock; check that the \
             clock is correct",
        );
    }

    ApiProblem::with_errors(ProblemKind::BadBody, errors)
}
