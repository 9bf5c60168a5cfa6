//! Signs and verifies URLs, which authorize reads for clients that cannot send an `Authorization`
//! header.
//!
//! A signature contains the token's name, an expiry time, and a keyed BLAKE3 MAC over the expiry
//! time, path and query. The MAC key is derived from the hashes of the signing token and the root
//! token. A URL is therefore valid on every node with the same root token, and it stops working if
//! either token is revoked or replaced. The root token's hash is never stored, because a backup of
//! the store would otherwise be enough to forge URLs.

use std::sync::Arc;

use kvstore_structures::{Caller, ServiceError};

use crate::{AuthenticationFailure, Service, Session};

/// The key derivation context, which separates these MACs from other uses of the same hash.
const CONTEXT: &str = "kvstore 2026-12-22 signed links";

impl Session<'_> {
    /// Returns a signature that allows `target`, a path with its query, to be read without a token
    /// for `ttl_seconds`. Returns `None` if the server requires no token.
    ///
    /// # Errors
    /// Fails if the caller's token has been revoked or has expired.
    pub fn sign(&self, target: &str, ttl_seconds: u32) -> Result<Option<String>, ServiceError> {
        if !self.token_cache().has_root() {
            return Ok(None);
        }

        let expiry_seconds = self.now_seconds() + i64::from(ttl_seconds);
        let name = self.caller.name();
        let (key, _) = self.token_cache().signer(name).map_err(|_| ServiceError::TokenRevoked)?;
        if self.caller.is_revoked() {
            return Err(ServiceError::TokenRevoked);
        }

        let mac = mac(&key, target, expiry_seconds).to_hex();
        Ok(Some(format!("{name}.{expiry_seconds}.{mac}")))
    }
}

impl Service {
    /// Verifies a signature and returns the caller that created it. `encodings` lists the
    /// equivalent encodings of the target, any of which may have been signed.
    ///
    /// # Errors
    /// Fails if the signature is invalid or has expired, or if the tokens cannot be read.
    pub fn verify_signed_url(
        &self,
        encodings: &[String],
        signature: &str,
    ) -> Result<Arc<Caller>, AuthenticationFailure> {
        let Signature { token_name, expiry_seconds, mac: received_mac } =
            Signature::parse(signature).ok_or(AuthenticationFailure::Unknown)?;
        let (key, caller) = self.token_cache().signer(token_name)?;

        // `blake3::Hash` compares in constant time.
        let is_authentic =
            encodings.iter().any(|target| received_mac == mac(&key, target, expiry_seconds));
        if is_authentic && self.now_seconds() < expiry_seconds {
            Ok(caller)
        } else {
            Err(AuthenticationFailure::Unknown)
        }
    }

    fn now_seconds(&self) -> i64 {
        self.now().as_micros().div_euclid(1_000_000)
    }
}

/// The parts of a signature, which are separated by dots.
struct Signature<'a> {
    token_name: &'a str,
    expiry_seconds: i64,
    mac: blake3::Hash,
}

impl<'a> Signature<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let mut parts = text.splitn(3, '.');
        let token_name = parts.next()?;
        let expiry_seconds = parts.next()?.parse().ok()?;
        let mac = blake3::Hash::from_hex(parts.next()?).ok()?;
        Some(Self { token_name, expiry_seconds, mac })
    }
}

fn mac(key: &[u8; 32], target: &str, expiry_seconds: i64) -> blake3::Hash {
    let message = format!("{expiry_seconds}\n{target}");
    blake3::keyed_hash(&blake3::derive_key(CONTEXT, key), message.as_bytes())
}
