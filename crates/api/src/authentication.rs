//! Identifies the caller of a request from the bearer token in `Authorization` or from the
//! signature in a signed URL (see `signed_url.rs`).

use std::sync::Arc;

use axum_core::extract::Request;
use http::{HeaderValue, Method, header};
use kvstore_service::{AuthenticationFailure, Caller, RejectionReason};

use crate::{
    operation::Operation,
    problem::{ApiProblem, ProblemKind},
    request::query::trim_common_parameters,
    signed_url::{self, SignedUrl},
    state::ApiState,
};

impl ApiState {
    /// Returns the caller and, if the request used one, the signed URL. The signing parameters are
    /// removed from the request's URI.
    ///
    /// # Errors
    /// Returns 401 if authentication fails, or 503 if the tokens cannot currently be read.
    pub(crate) fn authenticate(
        &self,
        request: &mut Request,
        operation: Operation,
    ) -> Result<(Arc<Caller>, Option<SignedUrl>), ApiProblem> {
        let uri = request.uri().path_and_query().map_or("", |uri| uri.as_str());
        // The signature must be the last parameter. Only `_` and `format=json` may follow it, and
        // they are dropped because they are not signed.
        let uri = trim_common_parameters(uri);
        if let Some((target, signature)) =
            signed_url::split_last_parameter(uri, signed_url::SIGNATURE)
        {
            let (caller, signed_url) =
                self.authenticate_signed_url(request.method(), target, signature)?;
            *request.uri_mut() = signed_url.uri.clone();
            return Ok((caller, Some(signed_url)));
        }

        let authorization = request.headers().get(header::AUTHORIZATION);
        let token = bearer_token(authorization.map(HeaderValue::as_bytes));
        let caller = self.authenticate_token(token, operation).map_err(unauthorized)?;
        Ok((caller, None))
    }

    fn authenticate_token(
        &self,
        token: Option<&[u8]>,
        operation: Operation,
    ) -> Result<Arc<Caller>, AuthenticationFailure> {
        self.service.token_cache().caller(token).or_else(|reason| {
            // While the tokens cannot be read, the metrics stay available to a token that had the
            // metrics permission at the last successful reload.
            if reason == AuthenticationFailure::Unreadable
                && operation == Operation::Metrics
                && let Some(token) = token
            {
                return self.service.metrics_caller(token).ok_or(reason);
            }
            Err(reason)
        })
    }

    fn authenticate_signed_url(
        &self,
        method: &Method,
        target: &str,
        signature: &str,
    ) -> Result<(Arc<Caller>, SignedUrl), ApiProblem> {
        let tokens = self.service.token_cache();
        let needs_verification = tokens.has_root();
        let caller = if needs_verification {
            self.service.verify_signed_url(&signed_url::candidate_encodings(target), signature)
        } else {
            // A server without a root token signs nothing, so the signature is ignored.
            tokens.caller(None)
        };

        if matches!(caller, Err(AuthenticationFailure::Unreadable)) {
            return Err(unauthorized(AuthenticationFailure::Unreadable));
        }

        let is_read = method == Method::GET || method == Method::HEAD;
        if is_read
            && let Ok(caller) = caller
            && let Some(signed_url) = SignedUrl::parse(target, needs_verification)
        {
            return Ok((caller, signed_url));
        }

        let detail = "The signed URL has expired, its token was revoked, or it was signed \
            for a different request. Request a new one.";
        Err(ApiProblem::new(ProblemKind::Unauthorized, detail))
    }
}

/// Extracts the token from the value of an `Authorization` header.
pub(crate) fn bearer_token(authorization: Option<&[u8]>) -> Option<&[u8]> {
    const SCHEME: &[u8] = b"bearer ";

    let (scheme, token) = authorization?.split_at_checked(SCHEME.len())?;
    (scheme.eq_ignore_ascii_case(SCHEME) && !token.is_empty()).then_some(token)
}

fn unauthorized(reason: AuthenticationFailure) -> ApiProblem {
    if reason == AuthenticationFailure::Unreadable {
        return RejectionReason::TokensUnreadable.into();
    }

    let detail = match reason {
        AuthenticationFailure::NoToken => "Send a token as \"Authorization: Bearer <token>\".",
        AuthenticationFailure::Unknown | AuthenticationFailure::Unreadable => {
            "The token is unknown, has been revoked, or has expired."
        }
        AuthenticationFailure::NotConfigured => {
            "The store contains tokens, but this node was started without KVSTORE_TOKEN. Restart \
             the node with KVSTORE_TOKEN set."
        }
    };

    let problem = ApiProblem::new(ProblemKind::Unauthorized, detail);
    problem.header(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"kvstore\""))
}
