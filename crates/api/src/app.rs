//! The HTTP application, to which each connection passes its requests. It handles peer upgrades and
//! CORS, and leaves everything else to the middleware.

use std::{convert::Infallible, net::SocketAddr, sync::Arc};

use axum_core::extract::Request;
use kvstore_service::{Budget, Service};
use tower::{Layer, ServiceExt};
use tower_http::cors::CorsLayer;

use crate::{
    middleware,
    options::ApiOptions,
    peer_upgrade, request_log,
    response::Response,
    state::{ApiState, Delivery},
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
        let api = ApiState::new(service, options, middleware::admit_call);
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
            return middleware::handle(&self.api, self.peer, Delivery::Direct, request).await;
        };

        let inner = tower::service_fn(async |request| {
            Ok::<_, Infallible>(
                middleware::handle(&self.api, self.peer, Delivery::Direct, request).await,
            )
        });
        match cors.layer(inner).oneshot(request).await {
            Ok(response) => response,
            Err(never) => match never {},
        }
    }
}
