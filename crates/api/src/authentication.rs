//! Authentication: from what a request carries to its caller: a bearer token in `Authorization`, or a signature in the URL (`link.rs`).

use std::sync::Arc;

use axum::extract::Request;
use http::{HeaderValue, Method, header};
use kvstore_service::{Caller, Reason, Unauthenticated};

use crate::{
    operation::Operation,
    problem::{Kind, Problem},
    signed_url::{self, SignedUrl},
    state::ApiState,
};

impl ApiState {
    /// The caller of a request, and the link that it came by, whose parameters are taken out of its URL.
    ///
    /// # Errors
    /// 401, or 503 where the tokens can't be read now.
    pub(crate) fn authenticate(
        &self,
        request: &mut Request,
        operation: Operation,
    ) -> Result<(Arc<Caller>, Option<SignedUrl>), Problem> {
        let uri = request.uri().path_and_query().map_or("", |uri| uri.as_str());
        if let Some((target, signature)) =
            signed_url::split_last_parameter(uri, signed_url::SIGNATURE)
        {
            let (caller, signed_url) =
                self.authenticate_signed_url(request.method(), target, signature)?;
            *request.uri_mut() = signed_url.uri.clone();
            return Ok((caller, Some(signed_url)));
        }
        let token =
            bearer_token(request.headers().get(header::AUTHORIZATION).map(HeaderValue::as_bytes));
        let caller = self.service.token_cache().caller(token).or_else(|reason| {
            match (reason, operation, token) {
                (Unauthenticated::Unreadable, Operation::Metrics, Some(token)) => {
                    self.service.metrics_caller(token).ok_or(reason)
                }
                _ => Err(reason),
            }
        });
        Ok((caller.map_err(unauthorized)?, None))
    }

    fn authenticate_signed_url(
        &self,
        method: &Method,
        target: &str,
        signature: &str,
    ) -> Result<(Arc<Caller>, SignedUrl), Problem> {
        let tokens = self.service.token_cache();
        let is_verified = tokens.has_root();
        let caller = if is_verified {
            self.service.verify_signed_url(&signed_url::candidate_encodings(target), signature)
        } else {
            tokens.caller(None)
        };
        match (caller, SignedUrl::parse(target, is_verified)) {
            (Ok(caller), Some(signed_url)) if method == Method::GET || method == Method::HEAD => {
                Ok((caller, signed_url))
            }
            (Err(Unauthenticated::Unreadable), _) => Err(unauthorized(Unauthenticated::Unreadable)),
            _ => {
                let detail = "The link has expired, or its token was revoked, or it is for another request; ask for a new one.";
                Err(Problem::new(Kind::Unauthorized, detail))
            }
        }
    }
}

/// The token in the value of an `Authorization` header.
pub(crate) fn bearer_token(authorization: Option<&[u8]>) -> Option<&[u8]> {
    let (scheme, token) = authorization?.split_at_checked(7)?;
    (scheme.eq_ignore_ascii_case(b"bearer ") && !token.is_empty()).then_some(token)
}

fn unauthorized(reason: Unauthenticated) -> Problem {
    if reason == Unauthenticated::Unreadable {
        return Reason::TokensUnreadable.into();
    }
    let detail = match reason {
        Unauthenticated::NoToken => "Send a token as \"Authorization: Bearer <token>\".",
        Unauthenticated::Unknown | Unauthenticated::Unreadable => {
            "The token that was sent is not known here, or it was revoked, or it has expired."
        }
        Unauthenticated::NotConfigured => {
            "The store has tokens, and this node was started without KVSTORE_TOKEN; start it with that."
        }
    };
    let problem = Problem::new(Kind::Unauthorized, detail);
    problem.header(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"kvstore\""))
}
