//! Authorization: the permissions of a caller and the checks that enforce them. Authentication
//! happens elsewhere.
//!
//! Two kinds of keys are hidden from all clients: the keys of published messages, and *parts*,
//! which hold the elements of large collections. The *head* of a collection is the value under the
//! collection's own key.
//!
//! A *grant* gives permissions for some key prefixes, or for all keys if it lists no prefix. The
//! `reserve` permission lets a caller keep writing when free disk space is below the threshold at
//! which other new data is rejected.

use std::{
    num::NonZeroU32,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, Ordering},
    },
};

use governor::{DefaultDirectRateLimiter, Quota, RateLimiter};
use kvstore_storage::{RejectionReason, SpaceClass};
use kvstore_types::{Key, KeyRange, Mutation, Timestamp, WriteBatch};
use tokio_util::sync::CancellationToken;

use crate::{
    Permission, PermissionGrant, ServiceError, TokenRecord,
    change_feed::messages,
    collections::{is_part, is_staged_head},
};

/// The name of the root token, which is also used for callers that need no token.
pub(crate) const ROOT_NAME: &str = "-";
/// The maximum number of prefixes listed in a permission error.
const LISTED_PREFIXES_MAX: usize = 5;
/// The smallest valid key, at which a range without a lower bound starts.
const SMALLEST_KEY: &str = "\u{1}";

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
    pub(crate) fn unrestricted() -> &'static Arc<Self> {
        static INSTANCE: LazyLock<Arc<Caller>> = LazyLock::new(|| Arc::new(Caller::root()));
        &INSTANCE
    }

    /// Creates a caller for a write whose permissions, including `reserve`, have been checked.
    pub(crate) fn unrestricted_with_reserve() -> Self {
        Self::new(ROOT_NAME, vec![PermissionGrant::unscoped(&Permission::ALL)], None)
    }

    /// Lets an internal caller use the heads of staged collections.
    pub(crate) fn with_staging(self) -> Self {
        Self { may_stage: true, ..self }
    }

    /// Creates the caller of the root token. It is valid until the root token changes.
    pub(crate) fn root() -> Self {
        Self::new(ROOT_NAME, vec![PermissionGrant::unscoped(&Permission::OF_ROOT)], None)
    }

    /// Creates the caller for a token, with the given grants.
    pub(crate) fn from_token(record: &TokenRecord, grants: Vec<PermissionGrant>) -> Self {
        let caller = Self::new(&record.name, grants, record.requests_per_second);
        Self { expires_at: record.expires_at(), ..caller }
    }

    fn new(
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
    pub(crate) fn revoke(&self) {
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
    pub(crate) fn acquire_rate_limit(&self, commands: usize) -> Result<usize, RejectionReason> {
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

    /// Checks that the caller has a permission, regardless of key prefixes.
    ///
    /// # Errors
    /// Fails if the permission is missing or the token has been revoked.
    pub fn check(&self, permission: Permission) -> Result<(), ServiceError> {
        if self.is_revoked() {
            // The token was revoked while the request was in flight.
            return Err(ServiceError::TokenRevoked);
        }

        if self.has(permission) {
            Ok(())
        } else {
            Err(ServiceError::Forbidden { permission, keys: Box::default() })
        }
    }

    /// Returns whether the caller may read the value of `key`.
    #[must_use]
    pub fn may_read(&self, key: &Key) -> bool {
        self.may_read_str(key.as_str())
    }

    pub(crate) fn may_read_str(&self, key: &str) -> bool {
        !self.is_revoked()
            && !messages::is_reserved(key)
            && !is_part(key)
            && self.covers(Permission::Read, |prefix| key.starts_with(prefix))
    }

    pub(crate) fn may_use_reserve(&self, key: &str) -> bool {
        self.covers(Permission::Reserve, |prefix| key.starts_with(prefix))
    }

    /// Returns [`SpaceClass::Reserve`] if the caller has the `reserve` permission for every key
    /// that the batch stores, apart from hidden keys.
    pub(crate) fn space_class(&self, batch: &WriteBatch) -> SpaceClass {
        let mut keys = batch
            .items()
            .iter()
            .filter(|item| !matches!(item.mutation, Mutation::Check | Mutation::Delete))
            .map(|item| item.key.as_str())
            .filter(|key| !is_part(key) && !messages::is_reserved(key));

        if self.has(Permission::Reserve) && keys.all(|key| self.may_use_reserve(key)) {
            SpaceClass::Reserve
        } else {
            SpaceClass::Ordinary
        }
    }

    /// Returns the key prefixes for which the caller has a permission. An empty prefix means all
    /// keys.
    ///
    /// # Errors
    /// Fails if the caller does not have the permission for any key.
    pub fn prefixes(&self, permission: Permission) -> Result<Vec<&str>, ServiceError> {
        self.check(permission)?;

        let listed = self.grants_with(permission).flat_map(|grant| &grant.prefixes);
        let mut prefixes: Vec<&str> = listed.map(|prefix| &**prefix).collect();
        if self.grants_with(permission).any(|grant| grant.prefixes.is_empty()) {
            prefixes.push("");
        }
        Ok(prefixes)
    }

    /// Checks that the caller has a permission for `key`.
    ///
    /// # Errors
    /// Fails if the permission is missing or does not cover the key.
    pub fn check_key(&self, permission: Permission, key: &Key) -> Result<(), ServiceError> {
        let name = key.as_str();
        if messages::is_reserved(name) || is_part(name) {
            if self.may_stage && is_staged_head(name) {
                return Ok(());
            }

            let purpose =
                if is_part(name) { "the elements of collections" } else { "published messages" };
            let keys = format!("{name:?}, because that name is reserved for {purpose}");
            return Err(ServiceError::Forbidden { permission, keys: keys.into() });
        }

        self.check_keys(permission, || format!("{name:?}"), |prefix| name.starts_with(prefix))
    }

    /// Checks that the caller has a permission for every key in `range`.
    pub(crate) fn check_range(
        &self,
        permission: Permission,
        range: &KeyRange,
    ) -> Result<(), ServiceError> {
        self.check_keys(permission, || describe_range(range), |prefix| range.lies_within(prefix))
    }

    fn check_keys(
        &self,
        permission: Permission,
        describe_keys: impl FnOnce() -> String,
        matches_prefix: impl Fn(&str) -> bool,
    ) -> Result<(), ServiceError> {
        self.check(permission)?;
        if self.covers(permission, matches_prefix) {
            return Ok(());
        }

        let listed = self.listed_prefixes(permission);
        let verb = permission.name();
        let keys = format!("{}; it may only {verb} keys that start with {listed}", describe_keys());
        Err(ServiceError::Forbidden { permission, keys: keys.into() })
    }

    /// Returns whether `permission` is granted for all keys, or for a prefix that matches.
    fn covers(&self, permission: Permission, matches_prefix: impl Fn(&str) -> bool) -> bool {
        let covers_all_keys = self.unprefixed_bits & permission as u8 != 0;
        covers_all_keys
            || self
                .grants_with(permission)
                .any(|grant| grant.prefixes.iter().any(|prefix| matches_prefix(prefix)))
    }

    fn grants_with(&self, permission: Permission) -> impl Iterator<Item = &PermissionGrant> {
        self.grants.iter().filter(move |grant| grant.rights.contains(&permission))
    }

    /// Formats the prefixes of a permission for an error message.
    fn listed_prefixes(&self, permission: Permission) -> String {
        let mut prefixes = self.grants_with(permission).flat_map(|grant| &grant.prefixes);
        let first = prefixes.by_ref().take(LISTED_PREFIXES_MAX);
        let mut listed: Vec<_> = first.map(|prefix| format!("{prefix:?}")).collect();

        let unlisted_count = prefixes.count();
        if unlisted_count > 0 {
            listed.push(format!("{unlisted_count} more"));
        }
        listed.join(" or ")
    }
}

/// Returns the union of the permissions of `grants`, as a bit set.
fn permission_bits<'a>(grants: impl Iterator<Item = &'a PermissionGrant>) -> u8 {
    grants.flat_map(|grant| &grant.rights).fold(0, |bits, permission| bits | *permission as u8)
}

/// Describes a range for a permission error.
fn describe_range(range: &KeyRange) -> String {
    match range.lower_text() {
        SMALLEST_KEY => "a range without a prefix".to_owned(),
        text => format!("part of the range that starts at {text:?}"),
    }
}

#[cfg(test)]
mod tests {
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
