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
use kvstore_types::{Key, KeyRange};
use tokio_util::sync::CancellationToken;

use crate::{Right, ServiceError};

/// The name of the server's own token, and of whoever needs none.
pub(crate) const OF_SERVER: &str = "-";

/// An identity with its rights.
#[derive(Debug)]
pub struct Caller {
    name: Box<str>,
    rights: u8,
    /// What the keys that it may use begin with; `None` is no restriction.
    prefixes: Option<Box<[Box<str>]>>,
    rate: Option<DefaultDirectRateLimiter>,
    /// For each request: asking the token for it would take a lock.
    has_ended: AtomicBool,
    ended: CancellationToken,
}

impl Caller {
    /// One that may do everything.
    #[must_use]
    pub fn unrestricted() -> &'static Arc<Self> {
        static ONE: LazyLock<Arc<Caller>> = LazyLock::new(|| Arc::new(Caller::with_all_rights()));
        &ONE
    }

    /// One that may do everything until its token is another one.
    pub(crate) fn with_all_rights() -> Self {
        Self::new(OF_SERVER, &Right::ALL, &[], None)
    }

    /// Has these rights, over keys with one of these prefixes. No prefix is no restriction.
    #[must_use]
    pub fn new(name: &str, rights: &[Right], prefixes: &[Box<str>], requests_per_second: Option<NonZeroU32>) -> Self {
        Self {
            name: name.into(),
            rights: rights.iter().fold(0, |all, right| all | *right as u8),
            prefixes: (!prefixes.is_empty()).then(|| prefixes.into()),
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
    pub(crate) fn ended(&self) -> CancellationToken {
        self.ended.clone()
    }

    /// Counts a request.
    ///
    /// # Errors
    /// There were too many within a second.
    pub fn take_turn(&self) -> Result<(), ServiceError> {
        match &self.rate {
            Some(rate) if rate.check().is_err() => Err(Reason::RateLimited.into()),
            _ => Ok(()),
        }
    }

    /// Checks a right that has nothing to do with keys.
    pub(crate) fn check(&self, right: Right) -> Result<(), ServiceError> {
        if self.has_ended() {
            // While the request was on its way.
            return Err(ServiceError::RightsEnded);
        }
        if self.has(right) { Ok(()) } else { Err(ServiceError::Forbidden { right, keys: Box::default() }) }
    }

    /// Whether it may see what is stored under a key.
    pub(crate) fn may_read(&self, key: &Key) -> bool {
        self.check_key(Right::Read, key).is_ok()
    }

    /// Checks a right over one key.
    pub(crate) fn check_key(&self, right: Right, key: &Key) -> Result<(), ServiceError> {
        self.check_keys(right, || format!("{:?}", key.as_str()), |prefix| key.as_str().starts_with(prefix))
    }

    /// Checks a right over all keys of a range.
    pub(crate) fn check_range(&self, right: Right, range: &KeyRange) -> Result<(), ServiceError> {
        let keys = || match range.lower_text() {
            "\u{1}" => "some keys of a range that begins with the first one".to_owned(),
            text => format!("some keys of the range that begins at {text:?}"),
        };
        self.check_keys(right, keys, |prefix| range.lies_within(prefix))
    }

    fn check_keys(&self, right: Right, keys: impl FnOnce() -> String, holds: impl Fn(&str) -> bool) -> Result<(), ServiceError> {
        self.check(right)?;
        match &self.prefixes {
            None => Ok(()),
            Some(prefixes) if prefixes.iter().any(|prefix| holds(prefix)) => Ok(()),
            Some(_) => Err(ServiceError::Forbidden { right, keys: keys().into() }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str) -> Key {
        Key::new(text).expect("a key")
    }

    #[test]
    fn a_right_holds_for_the_keys_under_its_prefixes() {
        let caller = Caller::new("a", &[Right::Read], &["todo:".into(), "user:1/".into()], None);
        let all = Caller::new("a", &[Right::Read], &[], None);
        for (text, allowed) in [("todo:", true), ("todo:1", true), ("user:1/a", true), ("user:1", false), ("tod", false), ("z", false)] {
            assert_eq!(caller.check_key(Right::Read, &key(text)).is_ok(), allowed, "{text}");
            assert!(all.check_key(Right::Read, &key(text)).is_ok(), "{text}");
            assert!(all.check_key(Right::Write, &key(text)).is_err(), "{text}");
            assert!(Caller::unrestricted().check_key(Right::Write, &key(text)).is_ok(), "{text}");
        }
    }

    #[test]
    fn a_range_is_allowed_where_all_of_it_is() {
        let caller = Caller::new("a", &[Right::Read], &["todo:".into()], None);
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
            assert_eq!(caller.check_range(Right::Read, &range(start, end, prefix)).is_ok(), allowed, "{start}..{end} {prefix}");
        }
    }
}
