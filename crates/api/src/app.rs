//! The middleware that wraps every handler. It checks hosts, origins and tokens, applies admission
//! control, records metrics, catches panics, and formats errors.
//!
//! A request passes through `HttpApp::handle` (peer upgrades and CORS), the function `handle`
//! (routing and panics) and `check_and_dispatch` (checks, admission and the handler). Then
//! `RequestTrace::finish` turns the result into a response.
//!
//! The body of `POST /calls/` is a *list* of further requests, which are its *calls*. Each call
//! enters the middleware separately through `handle_call`, with `Delivery::InList`.
//!
//! A cached read spends more time in HTTP handling than in the store, so this code allocates only
//! on error paths.

use std::{
    any::Any,
    convert::Infallible,
    net::SocketAddr,
    panic::AssertUnwindSafe,
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use axum_core::{body::Body, extract::Request};
use futures_util::{FutureExt, future::BoxFuture};
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use http_body::Body as _;
use kvstore_service::{
    Budget, Caller, RejectionReason, ResourceDemand, Service, Session, long_work,
};
use kvstore_types::{Key, limits::HEADERS_MAX};
use tower::{Layer, ServiceExt};
use tower_http::cors::CorsLayer;

use crate::{
    extensions::ProbesOnly,
    operation::{Operation, REDIS},
    options::ApiOptions,
    peer_upgrade,
    problem::{ApiProblem, ProblemKind},
    request_id::{self, X_REQUEST_ID},
    request_log::{self, RequestLogEntry},
    response::Response,
    signed_url, slow_requests,
    state::{ApiState, Delivery},
    urls::{self, NoRoute},
    views,
};

/// The HTTP application. Cloning it is cheap.
#[derive(Clone)]
pub struct HttpApp {
    api: Arc<ApiState>,
    cors: Option<CorsLayer>,
    /// The client's address, for the logs.
    pub(crate) peer: Option<SocketAddr>,
}

impl HttpApp {
    /// Creates the API on top of `service`. If the service requires a token, its root token must
    /// already be set. Metrics are sent to the recorder that is installed at the time of this call.
    #[must_use]
    pub fn new(service: Service, options: ApiOptions) -> Self {
        let api = ApiState::new(service, options, handle_call);
        Self { cors: api.origins.cors(), api: Arc::new(api), peer: None }
    }

    /// Returns a clone for the connection from `peer`.
    pub(crate) fn with_peer(&self, peer: Option<SocketAddr>) -> Self {
        Self { peer, ..self.clone() }
    }

    /// Ends all requests that are waiting for changes.
    pub(crate) fn stop_watchers(&self) {
        self.api.service.stop_watchers();
    }

    /// Makes `/readyz` return 503 while the server continues to serve requests. Returns whether a
    /// load balancer is probing `/readyz` and therefore needs time to take this node out of
    /// rotation.
    #[must_use]
    pub fn mark_not_ready(&self) -> bool {
        self.api.readiness.mark_not_ready()
    }

    /// Returns whether the node is shutting down, so clients should send their next request to
    /// another node.
    pub(crate) fn is_shutting_down(&self) -> bool {
        self.api.readiness.is_shutting_down()
    }

    /// Returns the state that the fast path needs to bypass the middleware, or `None` if CORS or
    /// the request log must see every response.
    pub(crate) fn fast_path_state(&self) -> Option<&ApiState> {
        (self.cors.is_none() && !request_log::is_enabled()).then_some(&*self.api)
    }

    /// Returns the memory budget for in-flight requests.
    pub(crate) fn budget(&self) -> &Budget {
        self.api.service.budget()
    }

    /// Handles one request.
    ///
    /// This does not use a router, for two reasons. The key must be read from the path exactly as
    /// it was sent, and a router's boxed futures would cost a cached read more than the store
    /// lookup does.
    pub(crate) async fn handle(&self, request: Request) -> Response {
        if let Some(upgrade) =
            peer_upgrade::upgrade_response(self.api.options.peer_handler.as_ref(), &request)
        {
            return upgrade;
        }

        let Some(cors) = &self.cors else {
            return handle(&self.api, self.peer, Delivery::Direct, request).await;
        };

        let inner = tower::service_fn(async |request| {
            Ok::<_, Infallible>(handle(&self.api, self.peer, Delivery::Direct, request).await)
        });
        match cors.layer(inner).oneshot(request).await {
            Ok(response) => response,
            Err(never) => match never {},
        }
    }
}

/// Handles one call of a list.
fn handle_call(
    api: Arc<ApiState>,
    peer: Option<SocketAddr>,
    call: Request,
) -> BoxFuture<'static, Response> {
    Box::pin(async move {
        let is_head = call.method() == Method::HEAD;
        let response = handle(&api, peer, Delivery::InList, call).await;

        // For a direct request, hyper removes the body.
        if is_head { response.map(|_| Body::empty()) } else { response }
    })
}

/// Handles one request and converts any error or panic into a response.
async fn handle(
    api: &Arc<ApiState>,
    peer: Option<SocketAddr>,
    delivery: Delivery,
    request: Request,
) -> Response {
    let route = urls::operation(request.method(), request.uri());
    let trace = RequestTrace {
        operation: *route.as_ref().unwrap_or(&Operation::Unknown),
        started: Instant::now(),
        client_request_id: request_id::from_headers(request.headers()),
        log_entry: request_log::is_enabled().then(|| RequestLogEntry::new(peer, &request)),
    };

    // Clients of the Redis endpoints read errors from an additional field, even if their URL is
    // wrong.
    let is_misrouted_redis = route.is_err() && urls::is_meant_for_redis(&request);
    let is_redis = request.uri().path().starts_with(REDIS) || is_misrouted_redis;

    let result = catch_panic(check_and_dispatch(api, peer, delivery, &trace, route, request)).await;
    trace.finish(api, result.map_err(|problem| problem.with_error_field(is_redis)))
}

/// The state of one request that is needed to log it and record its metrics.
pub(crate) struct RequestTrace {
    operation: Operation,
    started: Instant,
    /// The request ID, if the client sent one.
    client_request_id: Option<HeaderValue>,
    log_entry: Option<RequestLogEntry>,
}

impl RequestTrace {
    /// Creates a trace that has no request ID and is not logged.
    pub(crate) fn unlogged(operation: Operation) -> Self {
        Self { operation, started: Instant::now(), client_request_id: None, log_entry: None }
    }

    /// Records the response status and latency.
    pub(crate) fn record_metrics(&self, api: &ApiState, status: StatusCode) {
        api.metrics.record_response(self.operation, status, self.started.elapsed());
    }

    pub(crate) fn log_if_slow(
        &self,
        session: &Session<'_>,
        peer: Option<SocketAddr>,
        key: impl FnOnce() -> Option<Key>,
    ) {
        session.log_if_slow(self.started.elapsed(), || {
            slow_requests::describe(self.operation, key().as_ref(), peer, session.caller().name())
        });
    }

    /// Converts the result into a response, records its metrics, and logs it.
    pub(crate) fn finish(self, api: &ApiState, result: Result<Response, ApiProblem>) -> Response {
        let mut response = match result {
            Ok(mut response) => {
                if let Some(id) = &self.client_request_id {
                    response.headers_mut().insert(X_REQUEST_ID, id.clone());
                }
                response
            }
            Err(problem) => {
                problem_response(problem, self.operation, self.client_request_id.clone())
            }
        };

        self.record_metrics(api, response.status());
        if let Some(log_entry) = &self.log_entry {
            log_entry.log_response(self.operation, &response, self.started);
        }

        let status = response.status();
        let is_error = status.is_client_error() || status.is_server_error();
        if is_error || self.operation == Operation::Unknown {
            response
                .headers_mut()
                .entry(header::CACHE_CONTROL)
                .or_insert(HeaderValue::from_static("no-store"));
        }

        response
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
    check_framing(&request, trace.operation)?;
    if delivery == Delivery::InList {
        check_call(&request, trace.operation)?;
    }

    api.hosts.check(request.version(), request.uri(), request.headers())?;

    // A page of another origin does not have the token, so a token makes this check unnecessary.
    let needs_origin_check = trace.operation.needs_origin_check(request.method());
    if needs_origin_check && !api.needs_token {
        api.origins.check(request.headers())?;
    }

    let (caller, signed_url) = match &route {
        Ok(operation) if operation.is_public() => (Arc::clone(Caller::anonymous()), None),
        _ => api.authenticate(&mut request, trace.operation)?,
    };
    if let Some(log_entry) = &trace.log_entry {
        let _ = log_entry.caller.set(Arc::clone(&caller));
    }

    // A routing error is reported only after authentication and admission have succeeded.
    let session = admit(api, &caller, trace.operation)?;
    let operation = route.map_err(|no_route| no_route_problem(no_route, &request))?;
    let context = api.with_session(session.with_client(peer), &caller, peer, delivery);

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

/// Returns whether the middleware reports a request to the slow log if it is slow.
fn belongs_in_slow_log(operation: Operation, uri: &Uri) -> bool {
    // Redis commands and the calls of a list are logged under their own names. Usage scans are slow
    // by design, and would displace the requests of applications.
    operation.can_be_shed()
        && !matches!(operation, Operation::ReadUsage | Operation::Calls)
        && !uri.path().starts_with(REDIS)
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

    if request.extensions().get::<ProbesOnly>().is_some() && !operation.is_probe() {
        return Err(ApiProblem::from(RejectionReason::TooManyConnections).close());
    }

    if request.headers().len() > HEADERS_MAX {
        let detail = format!(
            "The request has {} header fields; the limit is {HEADERS_MAX}.",
            request.headers().len()
        );
        return Err(ApiProblem::new(ProblemKind::HeadersTooLarge, detail).close());
    }

    Ok(())
}

/// Rejects a call that cannot be part of a list. A call without a route gets its usual error later.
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

/// Applies the rate limit and the limit on in-flight requests, and opens a session.
fn admit<'a>(
    api: &'a ApiState,
    caller: &'a Caller,
    operation: Operation,
) -> Result<Session<'a>, ApiProblem> {
    // Memory for the body is reserved later, as the body arrives.
    let demand = if operation.can_be_shed() {
        ResourceDemand::Entries { bytes: 0 }
    } else {
        ResourceDemand::Control
    };
    // The calls of a list count toward the rate limit, and not the list itself.
    let rate_cost = if operation == Operation::Calls { 0 } else { 1 };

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

/// Returns whether the body uses any transfer coding other than a single `chunked`. This check is
/// needed because hyper only looks at the last coding.
fn has_unsupported_transfer_coding(headers: &HeaderMap) -> bool {
    let mut codings = headers.get_all(header::TRANSFER_ENCODING).into_iter();
    let Some(first) = codings.next() else { return false };

    let is_chunked = first.as_bytes().trim_ascii().eq_ignore_ascii_case(b"chunked");
    !is_chunked || codings.next().is_some()
}

/// Runs `work` and converts a panic into a problem.
pub(crate) async fn catch_panic<T>(
    work: impl Future<Output = Result<T, ApiProblem>>,
) -> Result<T, ApiProblem> {
    AssertUnwindSafe(work)
        .catch_unwind()
        .await
        .unwrap_or_else(|panic| Err(ApiProblem::panicked(panic_message(&*panic))))
}

/// Converts a problem into a response and logs the details that are not sent to the client.
fn problem_response(
    problem: ApiProblem,
    operation: Operation,
    client_request_id: Option<HeaderValue>,
) -> Response {
    let id = client_request_id.unwrap_or_else(request_id::new);
    let id_text = id.to_str().unwrap_or_default();
    problem.log(id_text, operation.name());

    let mut response = problem.into_response(id_text, operation.is_write());
    response.headers_mut().insert(X_REQUEST_ID, id);
    response
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}
