//! `Api`: what a view has: the operations as its caller may use them, and the state that all views share.

use std::{ops::Deref, sync::LazyLock};

use bytes::Bytes;
use kvstore_service::{Service, Session};

use crate::{
    allowed_hosts::Hosts, leaving::Leaving, metrics::Metrics, options::ApiOptions, origins::Origins,
};

/// The OpenAPI document in both its forms, each made when it is first asked for.
pub(crate) struct Document {
    pub(crate) json: LazyLock<Bytes>,
    pub(crate) yaml: LazyLock<Bytes>,
}

/// The API for one request.
pub(crate) struct Api<'a> {
    pub(crate) service: Session<'a>,
    shared: &'a Shared,
}

impl Deref for Api<'_> {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        self.shared
    }
}

/// The service, the options and what is derived from them once.
pub(crate) struct Shared {
    pub(crate) service: Service,
    pub(crate) options: ApiOptions,
    pub(crate) hosts: Hosts,
    pub(crate) origins: Origins,
    pub(crate) metrics: Metrics,
    pub(crate) leaving: Leaving,
    pub(crate) document: Document,
    /// Whether the server has a token of its own.
    pub(crate) needs_token: bool,
}

impl Shared {
    /// The API for an admitted request.
    pub(crate) const fn of<'a>(&'a self, session: Session<'a>) -> Api<'a> {
        Api { service: session, shared: self }
    }

    pub(crate) fn new(service: Service, options: ApiOptions, document: Document) -> Self {
        let needs_token = service.known_tokens().has_own();
        Self {
            service,
            hosts: Hosts::new(&options, needs_token),
            origins: Origins::new(&options.cors_origins),
            options,
            metrics: Metrics::new(),
            leaving: Leaving::new(),
            document,
            needs_token,
        }
    }
}
