//! Executes one request for the fast path.
//!
//! A plain GET or PUT calls the service directly, and its usual response is written straight into
//! the output buffer. Any other request runs through the middleware and a regular handler. Both ways
//! use the same validation and service functions, so they produce the same responses.

use http::StatusCode;
use kvstore_service::{PutOutcome, PutValue, ReadValueResult, ResourceDemand};
use kvstore_types::{Consistency, Projection, limits::INLINE_VALUE_BYTES_MAX};

use super::{
    auth_cache::ConnectionAuthCache,
    header_summary::WriteHeaders,
    request::{SimpleRequest, SimpleRequestKind},
    response_buffer::{EntryAction, ResponseBuffer},
};
use crate::{
    app::HttpApp,
    limits::BODY_COPIES,
    operation::Operation,
    panics::catch_panic,
    problem::ApiProblem,
    request::{headers::parse_idempotency_key, key},
    request_trace::RequestTrace,
    response::Response,
    serializers::put_body::{ParsedPutBody, parse_put},
    state::ApiState,
    views,
};

/// What happened to a request.
pub(super) enum Execution {
    /// The request was executed, and its response is in the output buffer.
    Buffered,
    /// The request was executed, and this response is not in the output buffer yet.
    Responded(Response),
    /// The request is invalid or was not admitted. The caller passes it to hyper, so that a regular
    /// handler reports the reason.
    Skipped,
}

/// Executes the requests of one connection.
pub(super) struct Executor<'a> {
    app: &'a HttpApp,
    auth_cache: ConnectionAuthCache,
}

impl<'a> Executor<'a> {
    pub(super) fn new(app: &'a HttpApp) -> Self {
        Self { app, auth_cache: ConnectionAuthCache::default() }
    }

    pub(super) async fn execute(
        &mut self,
        simple: &SimpleRequest<'_>,
        responses: &mut ResponseBuffer<'_>,
    ) -> Execution {
        // There is no state if CORS or the request log requires the middleware for every request.
        if let Some(api) = self.app.fast_path_state() {
            match simple.kind {
                SimpleRequestKind::Get => return self.get(api, simple, responses).await,
                SimpleRequestKind::Put(headers) => {
                    return self.put(api, simple, headers, responses).await;
                }
                SimpleRequestKind::General => {}
            }
        }

        match simple.to_http_request() {
            Some(request) => Execution::Responded(self.app.handle(request).await),
            None => Execution::Skipped,
        }
    }

    /// Reads an entry. The response is buffered if the entry exists and its value is short.
    async fn get(
        &mut self,
        api: &ApiState,
        simple: &SimpleRequest<'_>,
        responses: &mut ResponseBuffer<'_>,
    ) -> Execution {
        let Ok(key) = key::from_path(simple.key) else { return Execution::Skipped };
        let demand = ResourceDemand::Entries { bytes: 0 };
        let Some(session) = self.auth_cache.admit(api, simple, demand) else {
            return Execution::Skipped;
        };

        let trace = RequestTrace::unlogged(Operation::ReadValue);
        let read = async {
            Ok(session.read_value(&key, Projection::Full, Consistency::Linearizable).await)
        };
        let result = catch_panic(read).await;
        trace.log_if_slow(&session, self.app.peer, || Some(key.clone()));

        // The outer result reports a panic, and the inner result is the result of the read.
        match result {
            Ok(Ok(ReadValueResult { entry: Some(entry), omits_fields: false, .. }))
                if entry.header.value_len <= INLINE_VALUE_BYTES_MAX as u64 =>
            {
                responses.push_entry(&entry, EntryAction::Read);
                trace.record_metrics(api, StatusCode::OK);
                Execution::Buffered
            }
            read => {
                let response = read.and_then(views::unconditional_read_response);
                Execution::Responded(trace.finish(api, response))
            }
        }
    }

    /// Stores a value. The response is buffered if the write succeeds.
    async fn put(
        &mut self,
        api: &ApiState,
        simple: &SimpleRequest<'_>,
        WriteHeaders { idempotency_key, prefers_minimal }: WriteHeaders<'_>,
        responses: &mut ResponseBuffer<'_>,
    ) -> Execution {
        let Ok(key) = key::from_path(simple.key) else { return Execution::Skipped };
        let Ok(idempotency_key) = idempotency_key.map(parse_idempotency_key).transpose() else {
            return Execution::Skipped;
        };
        let Ok(ParsedPutBody { value, expiry }) = parse_put(simple.body, &key) else {
            return Execution::Skipped;
        };

        let demand = ResourceDemand::Entries { bytes: simple.body.len() as u64 * BODY_COPIES };
        let Some(session) = self.auth_cache.admit(api, simple, demand) else {
            return Execution::Skipped;
        };

        let trace = RequestTrace::unlogged(Operation::PutValue);
        let put = PutValue { key: key.clone(), value, expiry, condition: None, idempotency_key };
        let result =
            catch_panic(async { session.put_value(put).await.map_err(ApiProblem::from) }).await;
        trace.log_if_slow(&session, self.app.peer, || Some(key.clone()));

        match result {
            Ok(PutOutcome::Stored { mut entry, created, replayed: false }) => {
                if prefers_minimal {
                    entry.value = None;
                }
                let action =
                    EntryAction::Stored { key: &key, created, is_minimal: prefers_minimal };
                responses.push_entry(&entry, action);
                trace.record_metrics(
                    api,
                    if created { StatusCode::CREATED } else { StatusCode::OK },
                );
                Execution::Buffered
            }
            result => {
                let response =
                    result.and_then(|outcome| views::put_response(outcome, prefers_minimal));
                let response = views::with_key_header(response, &key);
                Execution::Responded(trace.finish(api, response))
            }
        }
    }
}
