//! Access control: the rights of callers, and the one check of them. It does not know how a caller has proved an identity.

use std::{
    num::NonZeroU32,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, Ordering},
    },
};

use governor::{DefaultDirectRateLimiter, Quota, RateLimiter};
use kvstore_storage::Reason;
use kvstore_types::{Key, KeyRange, Timestamp};
use tokio_util::sync::CancellationToken;

use crate::{Grant, Permission, ServiceError, TokenRecord, messages};

/// The name of the server's own token, and of callers where no token is needed.
pub(crate) const ROOT_NAME: &str = "-";
/// Prefixes that a refusal lists.
const LISTED_PREFIXES_MAX: usize = 5;

/// An identity with its rights.
#[derive(Debug)]
pub struct Caller {
    name: Box<str>,
    grants: Vec<Grant>,
    /// The rights of all grants, as bits.
    permission_bits: u8,
    expires_at: Option<Timestamp>,
    requests_per_second: Option<NonZeroU32>,
    rate: Option<DefaultDirectRateLimiter>,
    /// For each request: asking the token for it would take a lock.
    is_revoked: AtomicBool,
    revocation: CancellationToken,
}

impl Caller {
    /// A caller without rights, for requests that need no token: probes, documents, a protocol's handshake.
    #[must_use]
    pub fn anonymous() -> &'static Arc<Self> {
        static INSTANCE: LazyLock<Arc<Caller>> =
            LazyLock::new(|| Arc::new(Caller::new(ROOT_NAME, Vec::new(), None)));
        &INSTANCE
    }

    /// The caller of a server without tokens.
    pub(crate) fn unrestricted() -> &'static Arc<Self> {
        static INSTANCE: LazyLock<Arc<Caller>> =
            LazyLock::new(|| Arc::new(Caller::with_all_permissions()));
        &INSTANCE
    }

    /// One that may do everything until its token is another one.
    pub(crate) fn with_all_permissions() -> Self {
        Self::new(ROOT_NAME, vec![Grant::unscoped(&Permission::ALL)], None)
    }

    /// The bearer of a token, with these grants.
    pub(crate) fn from_token(record: &TokenRecord, grants: Vec<Grant>) -> Self {
        Self {
            expires_at: record.expires_at(),
            ..Self::new(&record.name, grants, record.requests_per_second)
        }
    }

    fn new(name: &str, grants: Vec<Grant>, requests_per_second: Option<NonZeroU32>) -> Self {
        Self {
            name: name.into(),
            permission_bits: grants
                .iter()
                .flat_map(|grant| &grant.rights)
                .fold(0, |all, permission| all | *permission as u8),
            grants,
            expires_at: None,
            requests_per_second,
            rate: requests_per_second.map(|rate| RateLimiter::direct(Quota::per_second(rate))),
            is_revoked: AtomicBool::new(false),
            revocation: CancellationToken::new(),
        }
    }

    /// The name of its token; `-` for that of the server, or where none is needed.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its rights, with the keys that they cover.
    #[must_use]
    pub fn grants(&self) -> &[Grant] {
        &self.grants
    }

    /// The expiry of its token.
    #[must_use]
    pub const fn expires_at(&self) -> Option<Timestamp> {
        self.expires_at
    }

    /// The rate limit of its token at each node.
    #[must_use]
    pub const fn requests_per_second(&self) -> Option<NonZeroU32> {
        self.requests_per_second
    }

    /// Whether it has a right, over some keys at least.
    #[must_use]
    pub const fn has(&self, permission: Permission) -> bool {
        self.permission_bits & permission as u8 != 0
    }

    /// Whether its rights have ended since it was made.
    #[must_use]
    pub fn is_revoked(&self) -> bool {
        self.is_revoked.load(Ordering::Relaxed)
    }

    /// Ends its rights, and what it has open.
    pub(crate) fn revoke(&self) {
        self.is_revoked.store(true, Ordering::Relaxed);
        self.revocation.cancel();
    }

    /// Is cancelled when its rights end.
    #[must_use]
    pub fn revocation(&self) -> CancellationToken {
        self.revocation.clone()
    }

    /// Counts commands for the rate limit. Returns how many of them it allows.
    pub(crate) fn acquire_rate_limit(&self, commands: usize) -> Result<usize, Reason> {
        let Some(rate) = &self.rate else { return Ok(commands) };
        if u32::try_from(commands)
            .ok()
            .and_then(NonZeroU32::new)
            .is_some_and(|all| matches!(rate.check_n(all), Ok(Ok(()))))
        {
            return Ok(commands);
        }
        match (0..commands).take_while(|_| rate.check().is_ok()).count() {
            0 if commands > 0 => Err(Reason::RateLimited),
            allowed => Ok(allowed),
        }
    }

    /// Checks a right that has nothing to do with keys.
    pub(crate) fn check(&self, permission: Permission) -> Result<(), ServiceError> {
        if self.is_revoked() {
            // While the request was on its way.
            return Err(ServiceError::TokenRevoked);
        }
        if self.has(permission) {
            Ok(())
        } else {
            Err(ServiceError::Forbidden { permission, keys: Box::default() })
        }
    }

    /// Whether it may see what is stored under a key.
    #[must_use]
    pub fn may_read(&self, key: &Key) -> bool {
        self.may_read_str(key.as_str())
    }

    pub(crate) fn may_read_str(&self, key: &str) -> bool {
        !self.is_revoked()
            && !messages::is_reserved(key)
            && self.covers(Permission::Read, |prefix| key.starts_with(prefix))
    }

    /// The prefixes over which it has a right; the empty one where that covers all keys.
    ///
    /// # Errors
    /// It does not have the right at all.
    pub fn prefixes(&self, permission: Permission) -> Result<Vec<&str>, ServiceError> {
        self.check(permission)?;
        let all = self.grants_with(permission).any(|grant| grant.prefixes.is_empty()).then_some("");
        Ok(self
            .grants_with(permission)
            .flat_map(|grant| &grant.prefixes)
            .map(|prefix| &**prefix)
            .chain(all)
            .collect())
    }

    /// Checks a right over one key.
    ///
    /// # Errors
    /// It does not have it.
    pub fn check_key(&self, permission: Permission, key: &Key) -> Result<(), ServiceError> {
        if messages::is_reserved(key.as_str()) {
            let keys =
                format!("{:?}, because that name is reserved for published messages", key.as_str());
            return Err(ServiceError::Forbidden { permission, keys: keys.into() });
        }
        self.check_keys(
            permission,
            || format!("{:?}", key.as_str()),
            |prefix| key.as_str().starts_with(prefix),
        )
    }

    /// Checks a right over all keys of a range.
    pub(crate) fn check_range(
        &self,
        permission: Permission,
        range: &KeyRange,
    ) -> Result<(), ServiceError> {
        let keys = || match range.lower_text() {
            "\u{1}" => "a range without a prefix".to_owned(),
            text => format!("a part of the range from {text:?}"),
        };
        self.check_keys(permission, keys, |prefix| range.lies_within(prefix))
    }

    fn check_keys(
        &self,
        permission: Permission,
        keys: impl FnOnce() -> String,
        matches_prefix: impl Fn(&str) -> bool,
    ) -> Result<(), ServiceError> {
        self.check(permission)?;
        if self.covers(permission, matches_prefix) {
            return Ok(());
        }
        let keys = format!(
            "{}; the token may {} only keys that begin with {}",
            keys(),
            permission.name(),
            self.listed_prefixes(permission)
        );
        Err(ServiceError::Forbidden { permission, keys: keys.into() })
    }

    fn covers(&self, permission: Permission, matches_prefix: impl Fn(&str) -> bool) -> bool {
        self.grants_with(permission).any(|grant| {
            grant.prefixes.is_empty() || grant.prefixes.iter().any(|prefix| matches_prefix(prefix))
        })
    }

    fn grants_with(&self, permission: Permission) -> impl Iterator<Item = &Grant> {
        self.grants.iter().filter(move |grant| grant.rights.contains(&permission))
    }

    /// The prefixes of a right, for a message.
    fn listed_prefixes(&self, permission: Permission) -> String {
        let mut prefixes = self.grants_with(permission).flat_map(|grant| &grant.prefixes);
        let mut listed: Vec<_> = prefixes
            .by_ref()
            .take(LISTED_PREFIXES_MAX)
            .map(|prefix| format!("{prefix:?}"))
            .collect();
        if let more @ 1.. = prefixes.count() {
            listed.push(format!("{more} more"));
        }
        listed.join(" or ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str) -> Key {
        Key::new(text).expect("a key")
    }

    fn read_grant(prefixes: &[&str]) -> Grant {
        Grant {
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
