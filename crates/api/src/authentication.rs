//! Authentication: from what a request carries to its caller: a bearer token in `Authorization`, or a signature in the URL (`links.rs` of the
//! service tier).

use std::sync::Arc;

use axum::extract::Request;
use http::{HeaderValue, Method, Uri, header};
use kvstore_service::{Caller, Reason, Unauthenticated};

use crate::{
    problem::{Kind, Problem},
    state::Shared,
};

/// The parameter that holds a link's signature. It comes last.
pub(crate) const LINK: &str = "link=";

impl Shared {
    /// The caller that a header names, by its bearer token.
    ///
    /// # Errors
    /// 401, or 503 where the tokens can't be read now.
    pub(crate) fn caller(&self, authorization: Option<&[u8]>) -> Result<Arc<Caller>, Problem> {
        let (scheme, token) = authorization.unwrap_or_default().split_at_checked(7).unwrap_or_default();
        let token = Some(token).filter(|token| scheme.eq_ignore_ascii_case(b"bearer ") && !token.is_empty());
        self.service.known_tokens().caller(token).map_err(unauthorized)
    }

    /// The caller of a request. One that came by a signed link has it taken out of its URL.
    ///
    /// # Errors
    /// As for [`Self::caller`].
    pub(crate) fn caller_of(&self, request: &mut Request) -> Result<Arc<Caller>, Problem> {
        let Some((target, signature)) = signed(request.uri()) else {
            return self.caller(request.headers().get(header::AUTHORIZATION).map(HeaderValue::as_bytes));
        };
        let is_read = request.method() == Method::GET || request.method() == Method::HEAD;
        let needs_none = !self.service.known_tokens().has_own();
        let caller = if needs_none { self.caller(None).ok() } else { self.service.caller_of_link(target, signature) };
        let (Some(caller), Ok(uri)) = (caller.filter(|_| is_read), target.parse()) else {
            let detail = "The link has expired, or its token was revoked, or it is for another request; ask for a new one.";
            return Err(Problem::new(Kind::Unauthorized, detail));
        };
        *request.uri_mut() = uri;
        Ok(caller)
    }
}

/// What a link is signed for, and its signature.
fn signed(uri: &Uri) -> Option<(&str, &str)> {
    let last = uri.query()?.rsplit('&').next()?;
    let signature = last.strip_prefix(LINK)?;
    let target = uri.path_and_query()?.as_str().strip_suffix(last)?;
    Some((target.strip_suffix(['?', '&'])?, signature))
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
        Unauthenticated::NotConfigured => "The store has tokens, and this node was started without KVSTORE_TOKEN; start it with that.",
    };
    let problem = Problem::new(Kind::Unauthorized, detail);
    problem.header(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"kvstore\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_is_the_last_parameter() {
        for (target, found) in [
            ("/a?link=x.1.y", Some(("/a", "x.1.y"))),
            ("/a?b=c&link=x", Some(("/a?b=c", "x"))),
            ("/a?b=link=x", None),
            ("/a?link=x&b=c", None),
            ("/link=x", None),
            ("/a&link=x/", None),
            ("/a&link=x?b=c", None),
            ("/a", None),
        ] {
            assert_eq!(signed(&Uri::from_static(target)), found, "{target}");
        }
    }
}
