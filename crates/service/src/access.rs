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

use crate::{Grant, Right, ServiceError, TokenRecord, messages};

/// The name of the server's own token, and of callers where no token is needed.
pub(crate) const OF_SERVER: &str = "-";
/// Prefixes that a refusal lists.
const LISTED_PREFIXES_MAX: usize = 5;

/// An identity with its rights.
#[derive(Debug)]
pub struct Caller {
    name: Box<str>,
    grants: Vec<Grant>,
    /// The rights of all grants, as bits.
    rights: u8,
    expires_at: Option<Timestamp>,
    requests_per_second: Option<NonZeroU32>,
    rate: Option<DefaultDirectRateLimiter>,
    /// For each request: asking the token for it would take a lock.
    has_ended: AtomicBool,
    ended: CancellationToken,
}

impl Caller {
    /// A caller without rights, for requests that need no token: probes, documents, a protocol's handshake.
    #[must_use]
    pub fn anonymous() -> &'static Arc<Self> {
        static ONE: LazyLock<Arc<Caller>> =
            LazyLock::new(|| Arc::new(Caller::new(OF_SERVER, Vec::new(), None)));
        &ONE
    }

    /// The caller of a server without tokens.
    pub(crate) fn unrestricted() -> &'static Arc<Self> {
        static ONE: LazyLock<Arc<Caller>> = LazyLock::new(|| Arc::new(Caller::with_all_rights()));
        &ONE
    }

    /// One that may do everything until its token is another one.
    pub(crate) fn with_all_rights() -> Self {
        Self::new(OF_SERVER, vec![Grant::unscoped(&Right::ALL)], None)
    }

    /// The bearer of a token, with these grants.
    pub(crate) fn of_token(record: &TokenRecord, grants: Vec<Grant>) -> Self {
        Self {
            expires_at: record.expires_at(),
            ..Self::new(&record.name, grants, record.requests_per_second)
        }
    }

    fn new(name: &str, grants: Vec<Grant>, requests_per_second: Option<NonZeroU32>) -> Self {
        Self {
            name: name.into(),
            rights: grants
                .iter()
                .flat_map(|grant| &grant.rights)
                .fold(0, |all, right| all | *right as u8),
            grants,
            expires_at: None,
            requests_per_second,
            rate: requests_per_second.map(|rate| RateLimiter::direct(Quota::per_second(rate))),
            has_ended: AtomicBool::new(false),
            ended: CancellationToken::new(),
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
    pub const fn has(&self, right: Right) -> bool {
        self.rights & right as u8 != 0
    }

    /// Whether its rights have ended since it was made.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Relaxed)
    }

    /// Ends its rights, and what it has open.
    pub(crate) fn end(&self) {
        self.has_ended.store(true, Ordering::Relaxed);
        self.ended.cancel();
    }

    /// Is cancelled when its rights end.
    #[must_use]
    pub fn ended(&self) -> CancellationToken {
        self.ended.clone()
    }

    /// Counts commands for the rate limit. Returns how many of them it allows.
    pub(crate) fn take_turns(&self, commands: usize) -> Result<usize, Reason> {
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
            some => Ok(some),
        }
    }

    /// Checks a right that has nothing to do with keys.
    pub(crate) fn check(&self, right: Right) -> Result<(), ServiceError> {
        if self.has_ended() {
            // While the request was on its way.
            return Err(ServiceError::RightsEnded);
        }
        if self.has(right) {
            Ok(())
        } else {
            Err(ServiceError::Forbidden { right, keys: Box::default() })
        }
    }

    /// Whether it may see what is stored under a key.
    #[must_use]
    pub fn may_read(&self, key: &Key) -> bool {
        self.may_read_text(key.as_str())
    }

    pub(crate) fn may_read_text(&self, key: &str) -> bool {
        !self.has_ended()
            && !messages::is_reserved(key)
            && self.covers(Right::Read, |prefix| key.starts_with(prefix))
    }

    /// The prefixes over which it has a right; the empty one where that covers all keys.
    ///
    /// # Errors
    /// It does not have the right at all.
    pub fn prefixes(&self, right: Right) -> Result<Vec<&str>, ServiceError> {
        self.check(right)?;
        let all = self.grants_with(right).any(|grant| grant.prefixes.is_empty()).then_some("");
        Ok(self
            .grants_with(right)
            .flat_map(|grant| &grant.prefixes)
            .map(|prefix| &**prefix)
            .chain(all)
            .collect())
    }

    /// Checks a right over one key.
    ///
    /// # Errors
    /// It does not have it.
    pub fn check_key(&self, right: Right, key: &Key) -> Result<(), ServiceError> {
        if messages::is_reserved(key.as_str()) {
            let keys =
                format!("{:?}, because that name is reserved for published messages", key.as_str());
            return Err(ServiceError::Forbidden { right, keys: keys.into() });
        }
        self.check_keys(
            right,
            || format!("{:?}", key.as_str()),
            |prefix| key.as_str().starts_with(prefix),
        )
    }

    /// Checks a right over all keys of a range.
    pub(crate) fn check_range(&self, right: Right, range: &KeyRange) -> Result<(), ServiceError> {
        let keys = || match range.lower_text() {
            "\u{1}" => "a range without a prefix".to_owned(),
            text => format!("a part of the range from {text:?}"),
        };
        self.check_keys(right, keys, |prefix| range.lies_within(prefix))
    }

    fn check_keys(
        &self,
        right: Right,
        keys: impl FnOnce() -> String,
        holds: impl Fn(&str) -> bool,
    ) -> Result<(), ServiceError> {
        self.check(right)?;
        if self.covers(right, holds) {
            return Ok(());
        }
        let keys = format!(
            "{}; the token may {} only keys that begin with {}",
            keys(),
            right.name(),
            self.listed_prefixes(right)
        );
        Err(ServiceError::Forbidden { right, keys: keys.into() })
    }

    fn covers(&self, right: Right, holds: impl Fn(&str) -> bool) -> bool {
        self.grants_with(right).any(|grant| {
            grant.prefixes.is_empty() || grant.prefixes.iter().any(|prefix| holds(prefix))
        })
    }

    fn grants_with(&self, right: Right) -> impl Iterator<Item = &Grant> {
        self.grants.iter().filter(move |grant| grant.rights.contains(&right))
    }

    /// The prefixes of a right, for a message.
    fn listed_prefixes(&self, right: Right) -> String {
        let mut prefixes = self.grants_with(right).flat_map(|grant| &grant.prefixes);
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

    fn reading(prefixes: &[&str]) -> Grant {
        Grant {
            rights: vec![Right::Read],
            prefixes: prefixes.iter().copied().map(Into::into).collect(),
        }
    }

    #[test]
    fn a_right_holds_for_the_keys_under_its_prefixes() {
        let caller = Caller::new("a", vec![reading(&["todo:", "user:1/"])], None);
        let all = Caller::new("a", vec![reading(&[])], None);
        for (text, allowed) in [
            ("todo:", true),
            ("todo:1", true),
            ("user:1/a", true),
            ("user:1", false),
            ("tod", false),
            ("z", false),
        ] {
            assert_eq!(caller.check_key(Right::Read, &key(text)).is_ok(), allowed, "{text}");
            assert!(all.check_key(Right::Read, &key(text)).is_ok(), "{text}");
            assert!(all.check_key(Right::Write, &key(text)).is_err(), "{text}");
            assert!(Caller::unrestricted().check_key(Right::Write, &key(text)).is_ok(), "{text}");
        }
    }

    #[test]
    fn a_range_is_allowed_where_all_of_it_is() {
        let caller = Caller::new("a", vec![reading(&["todo:"])], None);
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
                caller.check_range(Right::Read, &range(start, end, prefix)).is_ok(),
                allowed,
                "{start}..{end} {prefix}"
            );
        }
    }
}
