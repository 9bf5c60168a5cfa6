//! Decides what a listing does with a hash whose fields have TTLs, and reads the page accordingly.

use kvstore_service::ReadRangeResult;
use kvstore_types::{Consistency, KeyRange, Projection, RangeQuery};

use crate::{
    problem::{ApiProblem, ProblemKind},
    request::query::{Query, bad_query},
    state::RequestContext,
};

/// The way in which a listing treats a hash that has field TTLs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldTtlHandling {
    /// The hash is a JSON object, without its TTLs.
    Omit,
    /// The hash is a collection.
    Include,
    /// The request fails. An export by an earlier version would lose the TTLs, and it can only be
    /// recognized by its use of `redis_names` without `field_ttls`.
    Reject,
}

impl FieldTtlHandling {
    pub(super) fn of(query: &Query<'_>) -> Result<Self, ApiProblem> {
        let is_plain_listing = query.non_empty("delimiter").is_none()
            && query.get("preview").is_none()
            && !query.flag("count_only")?;

        if query.flag("field_ttls")? {
            if !is_plain_listing {
                return Err(bad_query(
                    "field_ttls cannot be combined with delimiter, preview or count_only."
                        .to_owned(),
                ));
            }
            return Ok(Self::Include);
        }

        let omits_parameter = query.get("field_ttls").is_none();
        let is_earlier_export = is_plain_listing && query.flag("redis_names")? && omits_parameter;
        Ok(if is_earlier_export { Self::Reject } else { Self::Omit })
    }
}

pub(super) async fn read_page(
    api: &RequestContext<'_>,
    scan: &RangeQuery,
    consistency: Consistency,
    field_ttls: FieldTtlHandling,
) -> Result<ReadRangeResult, ApiProblem> {
    if field_ttls == FieldTtlHandling::Omit {
        return Ok(api.session.read_range(scan, consistency).await?);
    }

    let (read, first_hash_with_ttls) =
        api.session.read_range_with_field_ttls(scan, consistency).await?;
    if field_ttls == FieldTtlHandling::Reject {
        check_no_libraries_are_lost(api, scan, consistency).await?;
    }
    if field_ttls == FieldTtlHandling::Reject
        && let Some(key) = first_hash_with_ttls
    {
        // The status matters to an earlier export. After 400 it repeats the request without
        // `redis_names`, and after 500 it may skip the key.
        return Err(ApiProblem::new(
            ProblemKind::FieldTtlsOmitted,
            format!(
                "The hash {key:?} has field TTLs, which this export would lose. Retrying will \
                 not help, so export with a newer version of kvstore. In your own program, add \
                 field_ttls=true to the listing to get the TTLs, or field_ttls=false to omit them."
            ),
        ));
    }

    Ok(read)
}

/// Fails an export of the whole store by a version that predates field TTLs, because that version
/// predates functions too.
async fn check_no_libraries_are_lost(
    api: &RequestContext<'_>,
    scan: &RangeQuery,
    consistency: Consistency,
) -> Result<(), ApiProblem> {
    let lists_all_values = scan.range == KeyRange::default()
        && scan.filter.is_none()
        && scan.projection == Projection::Full;
    if !lists_all_values || !api.session.has_function_libraries(consistency).await? {
        return Ok(());
    }

    Err(ApiProblem::new(
        ProblemKind::LibrariesOmitted,
        "The store has libraries of Redis functions, which this export would lose. Retrying will \
         not help, so export with a newer version of kvstore. In your own program, add \
         field_ttls=true or field_ttls=false to the listing.",
    ))
}
