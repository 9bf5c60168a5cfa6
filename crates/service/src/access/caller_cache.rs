//! Caches a connection's last authentication so that its token is not hashed again for every
//! request. Any protocol can use it.

use std::sync::Arc;

use kvstore_structures::Caller;

use crate::{AuthenticationFailure, Service};

/// The caller for the token that a connection last sent. Query it on every request so that
/// revocations take effect.
#[derive(Default)]
pub struct CallerCache(Option<CachedCaller>);

struct CachedCaller {
    /// The token cache's counter at the time of the lookup. A revocation changes the counter.
    generation: u64,
    token: Option<Box<[u8]>>,
    caller: Arc<Caller>,
}

impl CallerCache {
    /// Returns the caller for `token`.
    ///
    /// # Errors
    /// Fails if the token is invalid or the tokens cannot currently be read.
    pub fn caller(
        &mut self,
        service: &Service,
        token: Option<&[u8]>,
    ) -> Result<&Arc<Caller>, AuthenticationFailure> {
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
