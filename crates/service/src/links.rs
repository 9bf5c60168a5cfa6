//! Signed links: reads that carry their right in the URL, for programs that can't send a header.
//!
//! A link names its token, says when it ends, and has a MAC (BLAKE3, keyed) over both and the path with its query. The key comes from the
//! hashes of the token and of the server's own one: so a link is good at every node that was given the same, and ends with either. The second
//! one is stored nowhere, or a copy of the store would be enough to make links.

use std::sync::Arc;

use crate::{Caller, Service, ServiceError, Session, Unauthenticated};

/// Keeps these MACs apart from other uses of the same hash.
const CONTEXT: &str = "kvstore 2026-12-22 signed links";

fn mac(key: &[u8; 32], target: &str, end_seconds: i64) -> blake3::Hash {
    blake3::keyed_hash(
        &blake3::derive_key(CONTEXT, key),
        format!("{end_seconds}\n{target}").as_bytes(),
    )
}

impl Session<'_> {
    /// The signature that lets a path with its query be read without a token for so long. `None` where no token is needed.
    ///
    /// # Errors
    /// The caller's rights have ended.
    pub fn sign(&self, target: &str, ttl_seconds: u32) -> Result<Option<String>, ServiceError> {
        if !self.known_tokens().has_own() {
            return Ok(None);
        }
        let end_seconds = self.now().as_micros().div_euclid(1_000_000) + i64::from(ttl_seconds);
        let signer = self
            .known_tokens()
            .signer(self.caller.name())
            .ok()
            .filter(|_| !self.caller.has_ended());
        let (key, _) = signer.ok_or(ServiceError::RightsEnded)?;
        Ok(Some(format!(
            "{}.{end_seconds}.{}",
            self.caller.name(),
            mac(&key, target, end_seconds).to_hex()
        )))
    }
}

impl Service {
    /// The caller that has signed a link, in one of these equivalent spellings of its target.
    ///
    /// # Errors
    /// The link is not valid now, or the tokens can't be read.
    pub fn caller_of_link(
        &self,
        spellings: &[String],
        signature: &str,
    ) -> Result<Arc<Caller>, Unauthenticated> {
        let (name, end_seconds, sent) = parse(signature).ok_or(Unauthenticated::Unknown)?;
        let (key, caller) = self.known_tokens().signer(name)?;
        // Compared in constant time.
        let is_genuine = spellings.iter().any(|target| sent == mac(&key, target, end_seconds));
        (is_genuine && self.now().as_micros().div_euclid(1_000_000) < end_seconds)
            .then_some(caller)
            .ok_or(Unauthenticated::Unknown)
    }
}

/// The token's name, the expiry and the MAC.
fn parse(signature: &str) -> Option<(&str, i64, blake3::Hash)> {
    let mut parts = signature.splitn(3, '.');
    Some((parts.next()?, parts.next()?.parse().ok()?, blake3::Hash::from_hex(parts.next()?).ok()?))
}
