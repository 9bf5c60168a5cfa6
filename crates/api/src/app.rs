//! The middleware around all views: hosts, origins, tokens, admission, metrics, panics, and the form of errors. It is thin on purpose: a hot
//! read spends more time in HTTP than in the store, so nothing here allocates unless something is wrong.

use std::{
    any::Any, convert::Infallible, net::SocketAddr, panic::AssertUnwindSafe, sync::Arc,
    time::Instant,
};

use axum::extract::Request;
use futures_util::FutureExt;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use http_body::Body as _;
use kvstore_service::{Budget, Caller, Demand, Reason, Service};
use kvstore_types::limits::HEADERS_MAX;
use tower::{Layer, ServiceExt};
use tower_http::cors::CorsLayer;

use crate::{
    extensions::ProbesOnly,
    openapi,
    operation::Operation,
    options::ApiOptions,
    peer_upgrade,
    problem::{Kind, Problem},
    request_id::{self, X_REQUEST_ID},
    request_log::{self, RequestLogEntry},
    response::Response,
    state::ApiState,
    urls::{self, NoRoute},
    views,
};

/// The API, ready to answer. Cheap to clone.
#[derive(Clone)]
pub struct App {
    api: Arc<ApiState>,
    cors: Option<CorsLayer>,
    /// The other end of the connection, for the request log.
    peer: Option<SocketAddr>,
}

impl App {
    /// The API over a service, which has its own token by now if it needs one. Metrics go to the recorder that is installed when this is called.
    #[must_use]
    pub fn new(service: Service, options: ApiOptions) -> Self {
        let api = ApiState::new(service, options, openapi::document());
        Self { cors: api.origins.cors(), api: Arc::new(api), peer: None }
    }

    /// The same for one connection.
    pub(crate) fn with_peer(&self, peer: Option<SocketAddr>) -> Self {
        Self { peer, ..self.clone() }
    }

    /// Ends all waiting for changes.
    pub(crate) fn stop_watchers(&self) {
        self.api.service.stop_watchers();
    }

    /// Makes `/readyz` answer 503, while requests are still served. Returns whether a load balancer asks it, which then needs time to leave.
    #[must_use]
    pub fn mark_not_ready(&self) -> bool {
        self.api.readiness.mark_not_ready()
    }

    /// Whether clients are to go elsewhere with their next request.
    pub(crate) fn is_shutting_down(&self) -> bool {
        self.api.readiness.is_shutting_down()
    }

    /// What the fast path answers from by itself. `None` where each answer is looked at on its way: by CORS, or for the log.
    pub(crate) fn fast_path_state(&self) -> Option<&ApiState> {
        (self.cors.is_none() && !request_log::is_enabled()).then_some(&*self.api)
    }

    /// The memory budget of requests in flight.
    pub(crate) fn budget(&self) -> &Budget {
        self.api.service.budget()
    }

    /// Answers one request.
    ///
    /// This is one call, and not a router with a route for each path: the key must be taken from the path as it was sent, and a
    /// router's boxed futures cost a hot read more than the store does.
    pub(crate) async fn handle(&self, request: Request) -> Response {
        if let Some(upgrade) =
            peer_upgrade::upgrade_response(self.api.options.peer_handler.as_ref(), &request)
        {
            return upgrade;
        }
        let Some(cors) = &self.cors else { return handle(&self.api, self.peer, request).await };
        let inner = tower::service_fn(async |request| {
            Ok::<_, Infallible>(handle(&self.api, self.peer, request).await)
        });
        match cors.layer(inner).oneshot(request).await {
            Ok(response) => response,
            Err(never) => match never {},
        }
    }
}

/// Answers one request, whatever happens.
async fn handle(api: &ApiState, peer: Option<SocketAddr>, request: Request) -> Response {
    let route = urls::operation(request.method(), request.uri());
    let exchange = Exchange {
        operation: *route.as_ref().unwrap_or(&Operation::Unknown),
        started: Instant::now(),
        client_request_id: request_id::from_headers(request.headers()),
        log_entry: request_log::is_enabled().then(|| RequestLogEntry::new(peer, &request)),
    };
    let result = catch_panic(check_and_dispatch(api, &exchange, route, request)).await;
    exchange.finish(api, result)
}

/// A request on its way to its answer.
pub(crate) struct Exchange {
    operation: Operation,
    started: Instant,
    /// The request's id, where the client has given it one.
    client_request_id: Option<HeaderValue>,
    log_entry: Option<RequestLogEntry>,
}

impl Exchange {
    /// One without an id that is not logged.
    pub(crate) fn unlogged(operation: Operation) -> Self {
        Self { operation, started: Instant::now(), client_request_id: None, log_entry: None }
    }

    /// Counts the answer.
    pub(crate) fn record_metrics(&self, api: &ApiState, status: StatusCode) {
        api.metrics.record_response(self.operation, status, self.started.elapsed());
    }

    /// The answer, counted and logged.
    pub(crate) fn finish(self, api: &ApiState, result: Result<Response, Problem>) -> Response {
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
        if self.operation == Operation::Unknown
            || response.status().is_client_error()
            || response.status().is_server_error()
        {
            response
                .headers_mut()
                .entry(header::CACHE_CONTROL)
                .or_insert(HeaderValue::from_static("no-store"));
        }
        response
    }
}

/// Checks a request, then lets its view answer.
async fn check_and_dispatch(
    api: &ApiState,
    exchange: &Exchange,
    route: Result<Operation, NoRoute>,
    mut request: Request,
) -> Result<Response, Problem> {
    if !request.body().is_end_stream() && has_unsupported_transfer_coding(request.headers()) {
        return Err(Problem::new(
            Kind::BadRequest,
            "The only transfer coding taken is chunked, once; send the body with it, or with its length.",
        )
        .close());
    }
    if request.extensions().get::<ProbesOnly>().is_some()
        && !route.as_ref().is_ok_and(|operation| operation.is_probe())
    {
        return Err(Problem::from(Reason::TooManyConnections).close());
    }
    if request.headers().len() > HEADERS_MAX {
        let detail = format!(
            "The request has {} header fields; the limit is {HEADERS_MAX}.",
            request.headers().len()
        );
        return Err(Problem::new(Kind::HeadersTooLarge, detail).close());
    }
    api.hosts.check(request.version(), request.uri(), request.headers())?;
    let needs_origin_check =
        route.as_ref().unwrap_or(&Operation::Unknown).needs_origin_check(request.method());
    if needs_origin_check && !api.needs_token {
        api.origins.check(request.headers())?;
    }
    let (caller, signed_url) = match &route {
        Ok(operation) if operation.is_public() => (Arc::clone(Caller::anonymous()), None),
        _ => api.authenticate(&mut request, exchange.operation)?,
    };
    if let Some(log_entry) = &exchange.log_entry {
        let _ = log_entry.caller.set(Arc::clone(&caller));
    }
    // The memory of a body is reserved as it arrives.
    let demand = if exchange.operation.can_be_shed() {
        Demand::Entries { bytes: 0 }
    } else {
        Demand::Control
    };
    let session = api
        .service
        .enter(&caller, demand)
        .map_err(|error| Problem::from(error).close_if_overloaded())?;
    let operation = route.map_err(|no_route| match no_route {
        NoRoute::Path => Problem::new(
            Kind::UnknownPath,
            "There is nothing at this path; keys are at /kv-store/v1/kv/<key>/.",
        ),
        NoRoute::Method(allowed) => {
            let problem =
                Problem::new(Kind::MethodNotAllowed, format!("This path takes {allowed}."));
            match HeaderValue::from_str(&allowed) {
                Ok(allowed) => problem.header(header::ALLOW, allowed),
                Err(_) => problem,
            }
        }
    })?;
    let mut response = views::call(&api.with_session(session), operation, request).await?;
    if let Some(signed_url) = signed_url {
        signed_url.add_headers(&mut response);
    }
    Ok(response)
}

/// Whether the body has another transfer coding than `chunked`: hyper looks at the last one alone.
fn has_unsupported_transfer_coding(headers: &HeaderMap) -> bool {
    let mut codings = headers.get_all(header::TRANSFER_ENCODING).into_iter();
    codings.next().is_some_and(|coding| {
        !coding.as_bytes().trim_ascii().eq_ignore_ascii_case(b"chunked") || codings.next().is_some()
    })
}

/// Does the work, and answers for it where it panics.
pub(crate) async fn catch_panic<T>(
    work: impl Future<Output = Result<T, Problem>>,
) -> Result<T, Problem> {
    AssertUnwindSafe(work)
        .catch_unwind()
        .await
        .unwrap_or_else(|panic| Err(Problem::panicked(panic_message(&*panic))))
}

/// Turns a problem into the answer, and logs what the answer does not say.
fn problem_response(
    problem: Problem,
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
