//! The checks that the middleware applies to a request before it authenticates the caller.

use axum_core::extract::Request;
use http::{HeaderMap, header};
use http_body::Body as _;
use kvstore_service::RejectionReason;
use kvstore_types::limits::HEADERS_MAX;

use crate::{
    extensions::ProbesOnly,
    operation::Operation,
    problem::{ApiProblem, ProblemKind},
    signed_url,
    state::{ApiState, Delivery},
};

pub(super) fn check_request(
    api: &ApiState,
    request: &Request,
    operation: Operation,
    delivery: Delivery,
) -> Result<(), ApiProblem> {
    check_framing(request, operation)?;
    if delivery != Delivery::Direct {
        check_call(request, operation)?;
    }

    api.hosts.check(request.version(), request.uri(), request.headers())?;

    // A page of another origin does not have the token, so a token makes this check unnecessary.
    let needs_origin_check = operation.needs_origin_check(request.method());
    if needs_origin_check && !api.needs_token {
        api.origins.check(request.headers())?;
    }
    Ok(())
}

/// Rejects a request that the connection must not carry, regardless of its caller.
fn check_framing(request: &Request, operation: Operation) -> Result<(), ApiProblem> {
    if !request.body().is_end_stream() && has_unsupported_transfer_coding(request.headers()) {
        return Err(ApiProblem::new(
            ProblemKind::BadRequest,
            "Only a single chunked transfer coding is supported. Send the body chunked or with \
             Content-Length.",
        )
        .close());
    }

    // A connection beyond the connection limit is accepted only for health probes.
    let is_over_connection_limit = request.extensions().get::<ProbesOnly>().is_some();
    if is_over_connection_limit && !operation.is_probe() {
        return Err(ApiProblem::from(RejectionReason::TooManyConnections).close());
    }

    if request.headers().len() > HEADERS_MAX {
        let detail = format!("The request has more than {HEADERS_MAX} header fields.");
        return Err(ApiProblem::new(ProblemKind::HeadersTooLarge, detail).close());
    }

    Ok(())
}

/// Returns whether the body uses any transfer coding other than a single `chunked`. This check is
/// needed because hyper only looks at the last coding.
fn has_unsupported_transfer_coding(headers: &HeaderMap) -> bool {
    let mut codings = headers.get_all(header::TRANSFER_ENCODING).into_iter();
    let Some(first) = codings.next() else { return false };

    let is_chunked = first.as_bytes().trim_ascii().eq_ignore_ascii_case(b"chunked");
    !is_chunked || codings.next().is_some()
}

/// Rejects a request that cannot be one of the calls in a `POST /calls/`. A call without a route
/// gets its usual error later.
fn check_call(call: &Request, operation: Operation) -> Result<(), ApiProblem> {
    let detail = if signed_url::has_signature(call.uri()) {
        "A list of calls cannot contain a signed URL. Send it as its own request."
    } else if operation != Operation::Unknown && !operation.can_be_combined() {
        "A list of calls can only read and write data. Send this operation as its own request."
    } else {
        return Ok(());
    };
    Err(ApiProblem::new(ProblemKind::BadRequest, detail))
}
