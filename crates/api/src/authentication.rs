//! Authentication: from what a request carries to its caller: a bearer token in `Authorization`, or a signature in the URL (`link.rs`).

use std::sync::Arc;

use axum::extract::Request;
use http::{HeaderValue, Method, header};
use kvstore_service::{Caller, Reason, Unauthenticated};

use crate::{
    link::{self, Link},
    operation::Operation,
    problem::{Kind, Problem},
    state::Shared,
};

impl Shared {
    /// The caller of a request, and the link that it came by, whose parameters are taken out of its URL.
    ///
    /// # Errors
    /// 401, or 503 where the tokens can't be read now.
    pub(crate) fn caller_of(
        &self,
        request: &mut Request,
        operation: Operation,
    ) -> Result<(Arc<Caller>, Option<Link>), Problem> {
        let uri = request.uri().path_and_query().map_or("", |uri| uri.as_str());
        if let Some((target, signature)) = link::split_last(uri, link::SIGNATURE) {
            let (caller, link) = self.caller_of_link(request.method(), target, signature)?;
            *request.uri_mut() = link.uri.clone();
            return Ok((caller, Some(link)));
        }
        let token =
            bearer_token(request.headers().get(header::AUTHORIZATION).map(HeaderValue::as_bytes));
        let caller = self.service.known_tokens().caller(token).or_else(|why| {
            match (why, operation, token) {
                (Unauthenticated::Unread, Operation::Metrics, Some(token)) => {
                    self.service.scraper(token).ok_or(why)
                }
                _ => Err(why),
            }
        });
        Ok((caller.map_err(unauthorized)?, None))
    }

    fn caller_of_link(
        &self,
        method: &Method,
        target: &str,
        signature: &str,
    ) -> Result<(Arc<Caller>, Link), Problem> {
        let tokens = self.service.known_tokens();
        let is_verified = tokens.has_own();
        let caller = if is_verified {
            self.service.caller_of_link(&link::spellings(target), signature)
        } else {
            tokens.caller(None)
        };
        match (caller, Link::parse(target, is_verified)) {
            (Ok(caller), Some(link)) if method == Method::GET || method == Method::HEAD => {
                Ok((caller, link))
            }
            (Err(Unauthenticated::Unread), _) => Err(unauthorized(Unauthenticated::Unread)),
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

fn unauthorized(why: Unauthenticated) -> Problem {
    if why == Unauthenticated::Unread {
        return Reason::TokensUnreadable.into();
    }
    let detail = match why {
        Unauthenticated::NoToken => "Send a token as \"Authorization: Bearer <token>\".",
        Unauthenticated::Unknown | Unauthenticated::Unread => {
            "The token that was sent is not known here, or it was revoked, or it has expired."
        }
        Unauthenticated::NotConfigured => {
            "The store has tokens, and this node was started without KVSTORE_TOKEN; start it with that."
        }
    };
    let problem = Problem::new(Kind::Unauthorized, detail);
    problem.header(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"kvstore\""))
}
