//! Checks the host and the token of a fast-path request. A connection usually repeats both, so the
//! results for its previous request are reused.

use kvstore_service::{CallerCache, ResourceDemand, Session};

use super::request::SimpleRequest;
use crate::{authentication::bearer_token, state::ApiState};

/// Caches the host and caller that were validated for the connection's previous request.
#[derive(Default)]
pub(super) struct ConnectionAuthCache {
    host: Vec<u8>,
    caller: CallerCache,
}

impl ConnectionAuthCache {
    /// Validates and admits a request. Returns `None` without side effects if it is rejected,
    /// because the regular handler then repeats the checks and reports the reason.
    pub(super) fn admit<'a>(
        &'a mut self,
        api: &'a ApiState,
        simple: &SimpleRequest<'_>,
        demand: ResourceDemand,
    ) -> Option<Session<'a>> {
        // The cached host starts out empty, so an empty host must never count as validated.
        let is_validated_host = !simple.host.is_empty() && self.host == simple.host;
        if !is_validated_host {
            let host = std::str::from_utf8(simple.host).ok()?;
            if !api.hosts.allows(host) {
                return None;
            }
            simple.host.clone_into(&mut self.host);
        }

        let caller = self.caller.caller(&api.service, bearer_token(simple.authorization)).ok()?;
        api.service.enter(caller, demand).ok()
    }
}
