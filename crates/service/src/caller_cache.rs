//! `CallerCache`: a connection's last authentication, so that its token is not hashed for each request. It knows no protocol.

use std::sync::Arc;

use crate::{Caller, Service, Unauthenticated};

/// The caller of a connection's last token. Ask it for each request: it notices revocations.
#[derive(Default)]
pub struct CallerCache(Option<CachedCaller>);

struct CachedCaller {
    generation: u64,
    token: Option<Box<[u8]>>,
    caller: Arc<Caller>,
}

impl CallerCache {
    /// The caller with this token.
    ///
    /// # Errors
    /// There is none, or the tokens can't be read now.
    pub fn caller(
        &mut self,
        service: &Service,
        token: Option<&[u8]>,
    ) -> Result<&Arc<Caller>, Unauthenticated> {
        let generation = service.token_cache().generation();
        let cached = match self.0.take() {
            Some(cached) if cached.generation == generation && cached.token.as_deref() == token => {
                cached
            }
            _ => CachedCaller {
                generation,
                caller: service.token_cache().caller(token)?,
                token: token.map(Into::into),
            },
        };
        Ok(&self.0.insert(cached).caller)
    }
}
