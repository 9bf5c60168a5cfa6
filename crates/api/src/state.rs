//! The state that handlers use. `RequestContext` combines the caller's service session with the
//! state that all requests share.

use std::{
    net::SocketAddr,
    ops::Deref,
    sync::{Arc, OnceLock, atomic::AtomicBool},
};

use axum_core::extract::Request;
use futures_util::future::BoxFuture;
use kvstore_service::{Caller, Service, Session};
use kvstore_types::Key;
use tokio::sync::Semaphore;

use crate::{
    allowed_hosts::AllowedHosts, limits::STARTING_CALLS_MAX, metrics::RequestMetrics,
    options::ApiOptions, origins::AllowedOrigins, readiness::ReadinessTracker, response::Response,
};

/// Passes one of the requests in a `POST /calls/` through the middleware until it is admitted or
/// rejected.
pub(crate) type CallHandler =
    fn(Arc<ApiState>, Option<SocketAddr>, Delivery, Request) -> CallAdmission;

/// A call that counts as in flight and holds its memory. It begins when it is polled.
pub(crate) type AdmittedCall = BoxFuture<'static, Response>;

pub(crate) enum CallAdmission {
    Admitted(AdmittedCall),
    Rejected(Response),
}

/// How a request reached the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    Direct,
    /// The request is one of the calls in a `POST /calls/`.
    InList {
        is_first: bool,
    },
}

/// The context of one request.
pub(crate) struct RequestContext<'a> {
    pub(crate) session: Session<'a>,
    pub(crate) caller: &'a Arc<Caller>,
    pub(crate) peer: Option<SocketAddr>,
    /// The first key in the request's body, for the slow log.
    pub(crate) body_key: OnceLock<Key>,
    /// Set once a large body has arrived. The rest of the request then runs through `long_work`, so
    /// that it does not stall the other connections of its worker thread.
    pub(crate) has_large_body: AtomicBool,
    pub(crate) delivery: Delivery,
    shared: &'a Arc<ApiState>,
}

impl RequestContext<'_> {
    /// Admits the call at `index` of this request's list like a request of the same client.
    pub(crate) fn admit_call(&self, index: usize, call: Request) -> CallAdmission {
        let delivery = Delivery::InList { is_first: index == 0 };
        (self.call_handler)(Arc::clone(self.shared), self.peer, delivery, call)
    }

    pub(crate) fn set_body_key(&self, key: Option<&Key>) {
        if let Some(key) = key {
            self.body_key.get_or_init(|| key.clone());
        }
    }
}

impl Deref for RequestContext<'_> {
    type Target = ApiState;

    fn deref(&self) -> &ApiState {
        self.shared
    }
}

/// The state that all requests share: the service, the options, and values derived from them at
/// startup.
pub(crate) struct ApiState {
    pub(crate) service: Service,
    pub(crate) options: ApiOptions,
    pub(crate) hosts: AllowedHosts,
    pub(crate) origins: AllowedOrigins,
    pub(crate) metrics: RequestMetrics,
    pub(crate) readiness: ReadinessTracker,
    /// Whether the server has a root token and therefore requires authentication.
    pub(crate) needs_token: bool,
    /// Has one permit for each call that may be starting (`views/calls/tasks.rs`).
    pub(crate) starting_calls: Arc<Semaphore>,
    call_handler: CallHandler,
}

impl ApiState {
    /// Creates the context for an admitted request.
    pub(crate) fn with_session<'a>(
        self: &'a Arc<Self>,
        session: Session<'a>,
        caller: &'a Arc<Caller>,
        peer: Option<SocketAddr>,
        delivery: Delivery,
    ) -> RequestContext<'a> {
        RequestContext {
            session,
            caller,
            peer,
            body_key: OnceLock::new(),
            has_large_body: AtomicBool::new(false),
            delivery,
            shared: self,
        }
    }

    pub(crate) fn new(service: Service, options: ApiOptions, call_handler: CallHandler) -> Self {
        let needs_token = service.token_cache().has_root();
        Self {
            starting_calls: Arc::new(Semaphore::new(STARTING_CALLS_MAX)),
            service,
            hosts: AllowedHosts::new(&options, needs_token),
            origins: AllowedOrigins::new(&options.cors_origins),
            options,
            metrics: RequestMetrics::new(),
            readiness: ReadinessTracker::new(),
            needs_token,
            call_handler,
        }
    }
}
