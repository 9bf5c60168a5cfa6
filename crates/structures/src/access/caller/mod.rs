//! Defines `Caller`, an authenticated identity with its permissions and its rate limit.
//! `caller/checks.rs` enforces the permissions.

mod checks;

use std::{
    num::NonZeroU32,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, Ordering},
    },
};

use governor::{DefaultDirectRateLimiter, Quota, RateLimiter};
use kvstore_storage::RejectionReason;
use kvstore_types::Timestamp;
use tokio_util::sync::CancellationToken;

use crate::{Permission, PermissionGrant};

/// The name of the root token, which is also used for callers that need no token.
pub const ROOT_NAME: &str = "-";

/// An authenticated identity and its permissions.
#[derive(Debug)]
pub struct Caller {
    name: Box<str>,
    grants: Vec<PermissionGrant>,
    /// The union of the permissions of all grants, as a bit set.
    permission_bits: u8,
    /// The permissions that cover all keys.
    unprefixed_bits: u8,
    /// Whether the service itself acts as this caller, and may use the heads of staged collections.
    /// A staged collection is built under a hidden key before it becomes visible.
    may_stage: bool,
    expires_at: Option<Timestamp>,
    requests_per_second: Option<NonZeroU32>,
    rate: Option<DefaultDirectRateLimiter>,
    /// Mirrors `revocation` so that each request can check it without the lock that a
    /// `CancellationToken` takes.
    is_revoked: AtomicBool,
    revocation: CancellationToken,
}

impl Caller {
    /// Returns a caller with no permissions, for requests that need no token, such as probes,
    /// documentation pages, and protocol handshakes.
    #[must_use]
    pub fn anonymous() -> &'static Arc<Self> {
        static INSTANCE: LazyLock<Arc<Caller>> =
            LazyLock::new(|| Arc::new(Caller::new(ROOT_NAME, Vec::new(), None)));
        &INSTANCE
    }

    /// Returns the caller that is used when the server has no tokens.
    pub fn unrestricted() -> &'static Arc<Self> {
        static INSTANCE: LazyLock<Arc<Caller>> = LazyLock::new(|| Arc::new(Caller::root()));
        &INSTANCE
    }

    /// Creates a caller for a write whose permissions, including `reserve`, have been checked.
    pub fn unrestricted_with_reserve() -> Self {
        Self::new(ROOT_NAME, vec![PermissionGrant::unscoped(&Permission::ALL)], None)
    }

    /// Lets an internal caller use the heads of staged collections.
    pub fn with_staging(self) -> Self {
        Self { may_stage: true, ..self }
    }

    /// Creates the caller of the root token. It is valid until the root token changes.
    pub fn root() -> Self {
        Self::new(ROOT_NAME, vec![PermissionGrant::unscoped(&Permission::OF_ROOT)], None)
    }

    /// Records when the caller's token expires.
    #[must_use]
    pub fn expiring_at(self, expires_at: Option<Timestamp>) -> Self {
        Self { expires_at, ..self }
    }

    #[must_use]
    pub fn new(
        name: &str,
        grants: Vec<PermissionGrant>,
        requests_per_second: Option<NonZeroU32>,
    ) -> Self {
        let unprefixed = grants.iter().filter(|grant| grant.prefixes.is_empty());
        Self {
            name: name.into(),
            unprefixed_bits: permission_bits(unprefixed),
            permission_bits: permission_bits(grants.iter()),
            grants,
            may_stage: false,
            expires_at: None,
            requests_per_second,
            rate: requests_per_second.map(|rate| RateLimiter::direct(Quota::per_second(rate))),
            is_revoked: AtomicBool::new(false),
            revocation: CancellationToken::new(),
        }
    }

    /// Encodes the caller's name and grants, so that the leader can run its transaction.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        // Serializing strings and lists into memory cannot fail.
        serde_json::to_vec(&(&self.name, &self.grants)).unwrap_or_default()
    }

    /// Decodes a caller that another cluster node has authenticated and rate-limited.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (name, grants): (String, _) = serde_json::from_slice(bytes).ok()?;
        Some(Self::new(&name, grants, None))
    }

    /// Returns the token's name, which is `-` for the root token or if no token is required.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the caller's grants.
    #[must_use]
    pub fn grants(&self) -> &[PermissionGrant] {
        &self.grants
    }

    /// Returns when the caller's token expires.
    #[must_use]
    pub const fn expires_at(&self) -> Option<Timestamp> {
        self.expires_at
    }

    /// Returns the token's rate limit, which each node enforces separately.
    #[must_use]
    pub const fn requests_per_second(&self) -> Option<NonZeroU32> {
        self.requests_per_second
    }

    /// Returns whether the caller has a permission for at least some keys.
    #[must_use]
    pub const fn has(&self, permission: Permission) -> bool {
        self.permission_bits & permission as u8 != 0
    }

    /// Returns whether the caller's token has been revoked or has expired.
    #[must_use]
    pub fn is_revoked(&self) -> bool {
        self.is_revoked.load(Ordering::Relaxed)
    }

    /// Revokes the caller's permissions and cancels its open streams.
    pub fn revoke(&self) {
        self.is_revoked.store(true, Ordering::Relaxed);
        self.revocation.cancel();
    }

    /// Returns a cancellation token that is canceled when the caller's permissions are revoked or
    /// expire.
    #[must_use]
    pub fn revocation(&self) -> CancellationToken {
        self.revocation.clone()
    }

    /// Charges `commands` commands to the rate limit and returns how many of them are allowed.
    pub fn acquire_rate_limit(&self, commands: usize) -> Result<usize, RejectionReason> {
        let Some(rate) = &self.rate else { return Ok(commands) };

        if let Some(count) = u32::try_from(commands).ok().and_then(NonZeroU32::new) {
            let charge = rate.check_n(count);
            if matches!(charge, Ok(Ok(()))) {
                return Ok(commands);
            }
        }

        // The limit does not allow all of the commands, so charge them one at a time.
        let allowed = (0..commands).take_while(|_| rate.check().is_ok()).count();
        if allowed == 0 && commands > 0 {
            return Err(RejectionReason::RateLimited);
        }
        Ok(allowed)
    }
}

/// Returns the union of the permissions of `grants`, as a bit set.
fn permission_bits<'a>(grants: impl Iterator<Item = &'a PermissionGrant>) -> u8 {
    grants.flat_map(|grant| &grant.rights).fold(0, |bits, permission| bits | *permission as u8)
}

#[cfg(test)]
mod tests {
    use kvstore_types::{Key, KeyRange};

    use super::*;

    fn key(text: &str) -> Key {
        Key::new(text).expect("a key")
    }

    fn read_grant(prefixes: &[&str]) -> PermissionGrant {
        PermissionGrant {
            rights: vec![Permission::Read],
            prefixes: prefixes.iter().copied().map(Into::into).collect(),
        }
    }

    #[test]
    fn permission_covers_keys_under_its_prefixes() {
        let caller = Caller::new("a", vec![read_grant(&["todo:", "user:1/"])], None);
        let all = Caller::new("a", vec![read_grant(&[])], None);
        for (text, allowed) in [
            ("todo:", true),
            ("todo:1", true),
            ("user:1/a", true),
            ("user:1", false),
            ("tod", false),
            ("z", false),
        ] {
            assert_eq!(caller.check_key(Permission::Read, &key(text)).is_ok(), allowed, "{text}");
            assert!(all.check_key(Permission::Read, &key(text)).is_ok(), "{text}");
            assert!(all.check_key(Permission::Write, &key(text)).is_err(), "{text}");
            assert!(
                Caller::unrestricted().check_key(Permission::Write, &key(text)).is_ok(),
                "{text}"
            );
        }
    }

    #[test]
    fn range_is_allowed_only_if_fully_covered() {
        let caller = Caller::new("a", vec![read_grant(&["todo:"])], None);
        let range = |start: &str, end: &str, prefix: &str| {
            let key = |text: &str| (!text.is_empty()).then(|| key(text));
            KeyRange::new(key(start), key(end), Some(prefix)).expect("a range")
        };
        for (start, end, prefix, allowed) in [
            ("", "", "todo:", true),
            ("", "", "todo:a", true),
            ("todo:a", "todo:b", "", true),
            ("a", "z", "todo:", true),
            ("", "", "", false),
            ("", "", "todo", false),
            ("todo:a", "", "", false),
            ("todo:a", "todo;", "", false),
            ("", "todo:b", "", false),
        ] {
            assert_eq!(
                caller.check_range(Permission::Read, &range(start, end, prefix)).is_ok(),
                allowed,
                "{start}..{end} {prefix}"
            );
        }
    }
}
