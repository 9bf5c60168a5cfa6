//! Signed links: reads that carry their right in the URL, for programs that can't send a header.
//!
//! A link names its token, says when it ends, and has a MAC (BLAKE3, keyed) over both and the path with its query. The key comes from the
//! hashes of the token and of the server's own one: so a link is good at every node that was given the same, and ends with either. The second
//! one is stored nowhere, or a copy of the store would be enough to make links.

use std::sync::Arc;

use crate::{Caller, Service, ServiceError, Session, Unauthenticated};

/// Keeps these MACs apart from other uses of the same hash.
const CONTEXT: &str = "kvstore 2026-12-22 signed links";

fn mac(key: &[u8; 32], target: &str, expiry_seconds: i64) -> blake3::Hash {
    blake3::keyed_hash(
        &blake3::derive_key(CONTEXT, key),
        format!("{expiry_seconds}\n{target}").as_bytes(),
    )
}

impl Session<'_> {
    /// The signature that lets a path with its query be read without a token for so long. `None` where no token is needed.
    ///
    /// # Errors
    /// The caller's rights have ended.
    pub fn sign(&self, target: &str, ttl_seconds: u32) -> Result<Option<String>, ServiceError> {
        if !self.token_cache().has_root() {
            return Ok(None);
        }
        let expiry_seconds = self.now().as_micros().div_euclid(1_000_000) + i64::from(ttl_seconds);
        let signer = self
            .token_cache()
            .signer(self.caller.name())
            .ok()
            .filter(|_| !self.caller.is_revoked());
        let (key, _) = signer.ok_or(ServiceError::TokenRevoked)?;
        Ok(Some(format!(
            "{}.{expiry_seconds}.{}",
            self.caller.name(),
            mac(&key, target, expiry_seconds).to_hex()
        )))
    }
}

impl Service {
    /// The caller that has signed a link, in one of these equivalent spellings of its target.
    ///
    /// # Errors
    /// The link is not valid now, or the tokens can't be read.
    pub fn verify_signed_url(
        &self,
        encodings: &[String],
        signature: &str,
    ) -> Result<Arc<Caller>, Unauthenticated> {
        let (name, expiry_seconds, received_mac) =
            parse(signature).ok_or(Unauthenticated::Unknown)?;
        let (key, caller) = self.token_cache().signer(name)?;
        // Compared in constant time.
        let is_authentic =
            encodings.iter().any(|target| received_mac == mac(&key, target, expiry_seconds));
        (is_authentic && self.now().as_micros().div_euclid(1_000_000) < expiry_seconds)
            .then_some(caller)
            .ok_or(Unauthenticated::Unknown)
    }
}

/// The token's name, the expiry and the MAC.
fn parse(signature: &str) -> Option<(&str, i64, blake3::Hash)> {
    let mut parts = signature.splitn(3, '.');
    Some((parts.next()?, parts.next()?.parse().ok()?, blake3::Hash::from_hex(parts.next()?).ok()?))
}
