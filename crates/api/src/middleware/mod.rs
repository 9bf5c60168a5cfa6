//! The middleware that wraps every handler. It routes, checks, authenticates and admits a request,
//! calls the handler, and turns an error or a panic into a response.
//!
//! Each request in a [list of calls](crate::views::calls) enters the middleware separately through
//! `admit_call`.
//!
//! A cached read spends more time in HTTP handling than in the store, so this code allocates only
//! on error paths.

mod checks;

use std::{
    net::SocketAddr,
    pin::pin,
    sync::{Arc, atomic::Ordering},
};

use axum_core::{body::Body, extract::Request};
use futures_util::FutureExt as _;
use http::{HeaderValue, Method, Uri, header};
use kvstore_service::{Caller, ResourceDemand, Session, long_work};

use self::checks::check_request;
use crate::{
    limits::RUNNING_CALL_BYTES,
    operation::{Operation, REDIS},
    panics::catch_panic,
    problem::{ApiProblem, ProblemKind},
    request_trace::RequestTrace,
    response::Response,
    slow_requests,
    state::{AdmittedCall, ApiState, CallAdmission, Delivery},
    urls::{self, NoRoute},
    views,
};

/// Handles one request and converts any error or panic into a response.
pub(crate) async fn handle(
    api: &Arc<ApiState>,
    peer: Option<SocketAddr>,
    delivery: Delivery,
    request: Request,
) -> Response {
    let route = urls::operation(request.method(), request.uri());
    let operation = *route.as_ref().unwrap_or(&Operation::Unknown);
    let trace = RequestTrace::start(operation, peer, &request);

    // Clients of the Redis endpoints read errors from an additional field, even if their URL is
    // wrong.
    let is_misrouted_redis = route.is_err() && urls::is_meant_for_redis(&request);
    let is_redis = request.uri().path().starts_with(REDIS) || is_misrouted_redis;

    let result = catch_panic(check_and_dispatch(api, peer, delivery, &trace, route, request)).await;
    trace.finish(api, result.map_err(|problem| problem.with_error_field(is_redis)))
}

/// Takes one of the calls in a `POST /calls/` as far as its admission, which never waits. A rejected
/// call thus needs no task.
pub(crate) fn admit_call(
    api: Arc<ApiState>,
    peer: Option<SocketAddr>,
    delivery: Delivery,
    call: Request,
) -> CallAdmission {
    let mut handling: AdmittedCall = Box::pin(async move {
        let is_head = call.method() == Method::HEAD;
        let response = handle(&api, peer, delivery, call).await;

        // For a direct request, hyper removes the body.
        if is_head { response.map(|_| Body::empty()) } else { response }
    });

    // `check_and_dispatch` pauses once it has admitted a call.
    match handling.as_mut().now_or_never() {
        Some(response) => CallAdmission::Rejected(response),
        None => CallAdmission::Admitted(handling),
    }
}

/// Validates, authenticates and admits a request, and then calls its handler.
async fn check_and_dispatch(
    api: &Arc<ApiState>,
    peer: Option<SocketAddr>,
    delivery: Delivery,
    trace: &RequestTrace,
    route: Result<Operation, NoRoute>,
    mut request: Request,
) -> Result<Response, ApiProblem> {
    check_request(api, &request, trace.operation, delivery)?;

    let (caller, signed_url) = match &route {
        Ok(operation) if operation.is_public() => (Arc::clone(Caller::anonymous()), None),
        _ => api.authenticate(&mut request, trace.operation)?,
    };
    trace.set_caller(&caller);

    // A routing error is reported only after authentication and admission have succeeded.
    let session = admit(api, &caller, trace.operation, delivery)?;
    let operation = route.map_err(|no_route| no_route_problem(no_route, &request))?;
    let context = api.with_session(session.with_client(peer), &caller, peer, delivery);

    // This returns to `admit_call`. The list polls the call again when its turn has come.
    if delivery != Delivery::Direct {
        futures_util::pending!();
    }

    let uri = request.uri().clone();
    // Processing a large body would stall the other connections of this worker thread.
    let is_long = || context.has_large_body.load(Ordering::Relaxed);
    let result = long_work::run(is_long, pin!(views::call(&context, operation, request))).await;

    if belongs_in_slow_log(operation, &uri) {
        trace.log_if_slow(&context.session, peer, || {
            context.body_key.get().cloned().or(slow_requests::key_of(operation, &uri))
        });
    }

    let mut response = result?;
    if let Some(signed_url) = signed_url {
        signed_url.add_headers(&mut response);
    }
    Ok(response)
}

/// Applies the rate limit and the limit on in-flight requests, and opens a session.
fn admit<'a>(
    api: &'a ApiState,
    caller: &'a Caller,
    operation: Operation,
    delivery: Delivery,
) -> Result<Session<'a>, ApiProblem> {
    // A direct request runs in the memory of its connection. Memory for the body is reserved later,
    // as the body arrives.
    let bytes = if delivery == Delivery::Direct { 0 } else { RUNNING_CALL_BYTES };
    let demand = if operation.can_be_shed() {
        ResourceDemand::Entries { bytes }
    } else {
        ResourceDemand::Control
    };

    // A list is charged before its body is read, which pays for its first call.
    let is_paid = delivery == Delivery::InList { is_first: true };
    let rate_cost = if is_paid { 0 } else { 1 };

    match api.service.enter_run(caller, rate_cost, demand) {
        Ok((session, _)) => Ok(session),
        Err(error) => Err(ApiProblem::from(error).close_if_overloaded()),
    }
}

fn no_route_problem(no_route: NoRoute, request: &Request) -> ApiProblem {
    let redis_hint = urls::is_meant_for_redis(request).then_some(urls::REDIS_HINT);
    match no_route {
        NoRoute::Path => {
            let hint = redis_hint.unwrap_or_else(|| urls::hint(request.uri().path()));
            ApiProblem::new(ProblemKind::UnknownPath, format!("This path does not exist. {hint}"))
        }
        NoRoute::Method(allowed) => {
            let hint = redis_hint.map(|hint| format!(" {hint}")).unwrap_or_default();
            let problem = ApiProblem::new(
                ProblemKind::MethodNotAllowed,
                format!("This path allows only {allowed}.{hint}"),
            );
            match HeaderValue::from_str(&allowed) {
                Ok(allowed) => problem.header(header::ALLOW, allowed),
                Err(_) => problem,
            }
        }
    }
}

/// Returns whether the middleware reports a request to the slow log if it is slow.
fn belongs_in_slow_log(operation: Operation, uri: &Uri) -> bool {
    // Only reads and writes, which are the operations that an overload can shed, are logged.
    // Redis commands and the calls of a list are logged under their own names. Usage scans are slow
    // by design, and would displace the requests of applications.
    operation.can_be_shed()
        && !matches!(operation, Operation::ReadUsage | Operation::Calls)
        && !uri.path().starts_with(REDIS)
}
