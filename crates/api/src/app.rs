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
    cluster_link,
    marks::ProbesOnly,
    openapi,
    operation::Operation,
    options::ApiOptions,
    problem::{Kind, Problem},
    request_id::{self, X_REQUEST_ID},
    request_log::{self, Logged},
    response::Response,
    state::Shared,
    urls::{self, NoRoute},
    views,
};

/// The API, ready to answer. Cheap to clone.
#[derive(Clone)]
pub struct App {
    api: Arc<Shared>,
    cors: Option<CorsLayer>,
    /// The other end of the connection, for the request log.
    peer: Option<SocketAddr>,
}

impl App {
    /// The API over a service, which has its own token by now if it needs one. Metrics go to the recorder that is installed when this is called.
    #[must_use]
    pub fn new(service: Service, options: ApiOptions) -> Self {
        let api = Shared::new(service, options, openapi::document());
        Self { cors: api.origins.cors(), api: Arc::new(api), peer: None }
    }

    /// The same for one connection.
    pub(crate) fn with_peer(&self, peer: Option<SocketAddr>) -> Self {
        Self { peer, ..self.clone() }
    }

    /// Ends all waiting for changes.
    pub(crate) fn stop_listeners(&self) {
        self.api.service.stop_listeners();
    }

    /// Makes `/readyz` answer 503, while requests are still served. Returns whether a load balancer asks it, which then needs time to leave.
    #[must_use]
    pub fn leave(&self) -> bool {
        self.api.leaving.begin()
    }

    /// Whether clients are to go elsewhere with their next request.
    pub(crate) fn is_leaving(&self) -> bool {
        self.api.leaving.has_begun()
    }

    /// What the fast path answers from by itself. `None` where each answer is looked at on its way: by CORS, or for the log.
    pub(crate) fn direct(&self) -> Option<&Shared> {
        (self.cors.is_none() && !request_log::is_on()).then_some(&*self.api)
    }

    /// The memory budget of requests in flight.
    pub(crate) fn budget(&self) -> &Budget {
        self.api.service.budget()
    }

    /// Answers one request.
    ///
    /// This is one call, and not a router with a route for each path: the key must be taken from the path as it was sent, and a
    /// router's boxed futures cost a hot read more than the store does.
    pub(crate) async fn answer(&self, request: Request) -> Response {
        if let Some(link) = cluster_link::answer(self.api.options.links.as_ref(), &request) {
            return link;
        }
        let Some(cors) = &self.cors else { return answer(&self.api, self.peer, request).await };
        let inner = tower::service_fn(async |request| {
            Ok::<_, Infallible>(answer(&self.api, self.peer, request).await)
        });
        match cors.layer(inner).oneshot(request).await {
            Ok(response) => response,
            Err(never) => match never {},
        }
    }
}

/// Answers one request, whatever happens.
async fn answer(api: &Shared, peer: Option<SocketAddr>, request: Request) -> Response {
    let route = urls::operation(request.method(), request.uri());
    let exchange = Exchange {
        operation: *route.as_ref().unwrap_or(&Operation::Unknown),
        started: Instant::now(),
        sent_id: request_id::sent(request.headers()),
        logged: request_log::is_on().then(|| Logged::new(peer, &request)),
    };
    let result = catching(guarded(api, &exchange, route, request)).await;
    exchange.finish(api, result)
}

/// A request on its way to its answer.
pub(crate) struct Exchange {
    operation: Operation,
    started: Instant,
    /// The request's id, where the client has given it one.
    sent_id: Option<HeaderValue>,
    logged: Option<Logged>,
}

impl Exchange {
    /// One without an id that is not logged.
    pub(crate) fn plain(operation: Operation) -> Self {
        Self { operation, started: Instant::now(), sent_id: None, logged: None }
    }

    /// Counts the answer.
    pub(crate) fn answered(&self, api: &Shared, status: StatusCode) {
        api.metrics.answered(self.operation, status, self.started.elapsed());
    }

    /// The answer, counted and logged.
    pub(crate) fn finish(self, api: &Shared, result: Result<Response, Problem>) -> Response {
        let mut response = match result {
            Ok(mut response) => {
                if let Some(id) = &self.sent_id {
                    response.headers_mut().insert(X_REQUEST_ID, id.clone());
                }
                response
            }
            Err(problem) => refuse(problem, self.operation, self.sent_id.clone()),
        };
        self.answered(api, response.status());
        if let Some(logged) = &self.logged {
            logged.answered(self.operation, &response, self.started);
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
async fn guarded(
    api: &Shared,
    exchange: &Exchange,
    route: Result<Operation, NoRoute>,
    mut request: Request,
) -> Result<Response, Problem> {
    if !request.body().is_end_stream() && has_other_coding(request.headers()) {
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
        return Err(Problem::new(Kind::HeadTooLarge, detail).close());
    }
    api.hosts.check(request.version(), request.uri(), request.headers())?;
    let is_guarded = route.as_ref().unwrap_or(&Operation::Unknown).is_guarded(request.method());
    if is_guarded && !api.needs_token {
        api.origins.check(request.headers())?;
    }
    let (caller, link) = match &route {
        Ok(operation) if operation.is_open() => (Arc::clone(Caller::anonymous()), None),
        _ => api.caller_of(&mut request, exchange.operation)?,
    };
    if let Some(logged) = &exchange.logged {
        let _ = logged.caller.set(Arc::clone(&caller));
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
    let mut response = views::call(&api.of(session), operation, request).await?;
    if let Some(link) = link {
        link.add_headers(&mut response);
    }
    Ok(response)
}

/// Whether the body has another transfer coding than `chunked`: hyper looks at the last one alone.
fn has_other_coding(headers: &HeaderMap) -> bool {
    let mut codings = headers.get_all(header::TRANSFER_ENCODING).into_iter();
    codings.next().is_some_and(|coding| {
        !coding.as_bytes().trim_ascii().eq_ignore_ascii_case(b"chunked") || codings.next().is_some()
    })
}

/// Does the work, and answers for it where it panics.
pub(crate) async fn catching<T>(
    work: impl Future<Output = Result<T, Problem>>,
) -> Result<T, Problem> {
    AssertUnwindSafe(work)
        .catch_unwind()
        .await
        .unwrap_or_else(|panic| Err(Problem::panicked(panic_message(&*panic))))
}

/// Turns a problem into the answer, and logs what the answer does not say.
fn refuse(problem: Problem, operation: Operation, sent_id: Option<HeaderValue>) -> Response {
    let id = sent_id.unwrap_or_else(request_id::new);
    let shown = id.to_str().unwrap_or_default();
    problem.log(shown, operation.name());
    let mut response = problem.into_answer(shown, operation.is_write());
    response.headers_mut().insert(X_REQUEST_ID, id);
    response
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}
