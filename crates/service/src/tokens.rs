//! Tokens: from what a request carries to its caller, and what this node knows of the access document.
//!
//! Each node reads the document every moment. So a token that was revoked at one node is refused by all within [`KNOWN_FOR`]; a node that
//! could not read the document for so long takes the server's own token alone. The exception is `/metrics`, which matters most
//! then: tokens with that right keep it, by the last copy of the document that the node has.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use arc_swap::{ArcSwap, ArcSwapOption};
use blake3::Hash;
use kvstore_types::Timestamp;
use tokio::sync::Mutex;

use crate::{
    Caller, Grant, Right,
    access::OF_SERVER,
    access_document::{AccessDocument, TokenRecord},
};

/// For how long the document is known after it was read.
pub(crate) const KNOWN_FOR: Duration = Duration::from_secs(4);

/// Why a request has no caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unauthenticated {
    /// It carries no token, and one is needed.
    #[error("a token is needed")]
    NoToken,
    /// The token is not known, was revoked, or has expired.
    #[error("the token is not known, or it was revoked, or it has expired")]
    Unknown,
    /// It can't be told now whose token it is.
    #[error("the tokens of the store can't be read now")]
    Unread,
    /// The store has tokens, and this node was started without its own.
    #[error(
        "the store has tokens, and this node was started without KVSTORE_TOKEN: it lets nobody in"
    )]
    NotConfigured,
}

/// The tokens that are good at this node.
#[derive(Debug, Default)]
pub struct Tokens {
    own: ArcSwapOption<OwnToken>,
    known: ArcSwap<TokenTable>,
    /// Held from reading or changing the document until it is known here: what was read first must not count last.
    pub(crate) turn: Mutex<()>,
    /// Held by a request that lists or changes tokens. The document is read outside the memory budget, so its copies are bounded here.
    pub(crate) administration: Mutex<()>,
    /// Grows whenever a token may have lost or changed its rights.
    generation: AtomicU64,
}

/// The server's own token, which has all rights.
#[derive(Debug)]
struct OwnToken {
    hash: Hash,
    caller: Arc<Caller>,
}

#[derive(Debug, Default)]
struct TokenTable {
    by_hash: HashMap<[u8; 32], (TokenRecord, Arc<Caller>)>,
    /// While `is_unread`: the tokens that had the right `metrics`, with that right alone.
    scrapers: HashMap<[u8; 32], Arc<Caller>>,
    /// The store has tokens, good or not.
    are_there: bool,
    /// When the document was read; `None` before the first read, and while `is_unread`.
    read_at: Option<Instant>,
    /// What is there can't be read.
    is_unread: bool,
    /// Since the start only this node's own copy was read, which may lack revocations.
    is_unconfirmed: bool,
}

impl TokenTable {
    /// The table of a node that can't tell which of these tokens are revoked.
    fn outdated<'a>(records: impl Iterator<Item = &'a TokenRecord>) -> Self {
        let scraper = |record: &TokenRecord| {
            let caller = Caller::of_token(record, vec![Grant::unscoped(&[Right::Metrics])]);
            Some((*Hash::from_hex(&record.hash).ok()?.as_bytes(), Arc::new(caller)))
        };
        let scrapers = records.filter(|record| {
            record.grants().iter().any(|grant| grant.rights.contains(&Right::Metrics))
        });
        Self {
            scrapers: scrapers.filter_map(scraper).collect(),
            are_there: true,
            is_unread: true,
            ..Self::default()
        }
    }
}

impl Tokens {
    /// Sets the server's own token. What the one before had open ends.
    pub fn set_own(&self, token: &str) {
        let hash = blake3::hash(token.as_bytes());
        if self.own.load().as_ref().is_some_and(|own| own.hash == hash) {
            return;
        }
        let before = self
            .own
            .swap(Some(Arc::new(OwnToken { hash, caller: Arc::new(Caller::with_all_rights()) })));
        self.generation.fetch_add(1, Ordering::Release);
        if let Some(before) = before {
            before.caller.end();
        }
    }

    /// Whether the server has a token of its own. Without it nobody can make others.
    #[must_use]
    pub fn has_own(&self) -> bool {
        self.own.load().is_some()
    }

    /// Whether the node is ready for callers. It has to have confirmed the store's tokens once; without a token of its own, it has to
    /// know that the store has none.
    #[must_use]
    pub fn can_admit(&self) -> bool {
        let known = self.known.load();
        !known.is_unconfirmed && (self.has_own() || !known.is_unread)
    }

    /// Whether only this node's own copy of the document was read since the start.
    pub(crate) fn is_unconfirmed(&self) -> bool {
        self.known.load().is_unconfirmed
    }

    /// Whether the document was read within [`KNOWN_FOR`].
    pub(crate) fn is_current(&self) -> bool {
        self.known.load().read_at.is_some_and(|at| at.elapsed() <= KNOWN_FOR)
    }

    /// Whether the store has any.
    #[must_use]
    pub fn are_there(&self) -> bool {
        self.known.load().are_there
    }

    /// What was found by [`Self::caller`] holds as long as this is the same.
    pub(crate) fn generation(&self) -> u64 {
        self.forget_if_old();
        self.generation.load(Ordering::Acquire)
    }

    /// The caller with this token.
    ///
    /// # Errors
    /// There is none.
    pub fn caller(&self, token: Option<&[u8]>) -> Result<Arc<Caller>, Unauthenticated> {
        self.forget_if_old();
        let (own, known) = (self.own.load(), self.known.load());
        let Some(own) = &*own else {
            return match &**known {
                TokenTable { is_unread: true, .. } => Err(Unauthenticated::Unread),
                TokenTable { are_there: true, .. } => Err(Unauthenticated::NotConfigured),
                _ => Ok(Arc::clone(Caller::unrestricted())),
            };
        };
        let hash = blake3::hash(token.ok_or(Unauthenticated::NoToken)?);
        // Hashes are compared in constant time, and the time of a look-up tells nothing of a token.
        if hash == own.hash {
            return Ok(Arc::clone(&own.caller));
        }
        let caller = known
            .by_hash
            .get(hash.as_bytes())
            .map(|(_, caller)| caller)
            .filter(|caller| !caller.has_ended());
        caller.cloned().ok_or(if known.is_unread {
            Unauthenticated::Unread
        } else {
            Unauthenticated::Unknown
        })
    }

    /// A caller for the metrics alone, where [`Self::caller`] says [`Unauthenticated::Unread`].
    pub(crate) fn scraper(&self, token: &[u8], now: Timestamp) -> Option<Arc<Caller>> {
        let caller = self.known.load().scrapers.get(blake3::hash(token).as_bytes()).cloned();
        caller.filter(|caller| self.has_own() && caller.expires_at().is_none_or(|end| end > now))
    }

    /// The key that signs the links of a caller, and the caller, by its name.
    pub(crate) fn signer(&self, name: &str) -> Result<([u8; 32], Arc<Caller>), Unauthenticated> {
        self.forget_if_old();
        let own = self.own.load_full().ok_or(Unauthenticated::NotConfigured)?;
        if name == OF_SERVER {
            return Ok((*own.hash.as_bytes(), Arc::clone(&own.caller)));
        }
        let known = self.known.load();
        let found = known
            .by_hash
            .iter()
            .find(|(_, (record, caller))| record.name == name && !caller.has_ended());
        let (hash, (_, caller)) = found.ok_or(if known.is_unread {
            Unauthenticated::Unread
        } else {
            Unauthenticated::Unknown
        })?;
        Ok((*blake3::keyed_hash(own.hash.as_bytes(), hash).as_bytes(), Arc::clone(caller)))
    }

    /// Takes note of the document. A token that is not in it any more, or has other rights now, ends for those who use it.
    pub(crate) fn learn(&self, document: &AccessDocument, now: Timestamp) {
        while !self.learn_after(&self.known.load_full(), document, now) {}
    }

    fn learn_after(
        &self,
        before: &Arc<TokenTable>,
        document: &AccessDocument,
        now: Timestamp,
    ) -> bool {
        let mut known = TokenTable {
            are_there: !document.tokens.is_empty(),
            read_at: Some(Instant::now()),
            ..TokenTable::default()
        };
        for record in document.tokens.iter().filter(|record| record.is_valid_at(now)) {
            let Ok(hash) = Hash::from_hex(&record.hash) else { continue };
            let same = before.by_hash.get(hash.as_bytes()).filter(|(known, _)| known == record);
            let new = || Arc::new(Caller::of_token(record, record.grants()));
            let caller = same.map_or_else(new, |(_, caller)| Arc::clone(caller));
            known.by_hash.insert(*hash.as_bytes(), (record.clone(), caller));
        }
        self.replace(before, known)
    }

    /// Takes note of this node's own copy of the document, which may be outdated: its tokens may read the metrics and nothing else.
    pub(crate) fn learn_stale(&self, document: &AccessDocument, now: Timestamp) {
        let before = self.known.load_full();
        let is_first = before.read_at.is_none() && !before.are_there;
        if is_first && document.tokens.is_empty() {
            self.learn(document, now);
        } else if before.is_unread || (!before.are_there && !document.tokens.is_empty()) {
            let is_unconfirmed = is_first || before.is_unconfirmed;
            self.replace(
                &before,
                TokenTable { is_unconfirmed, ..TokenTable::outdated(document.tokens.iter()) },
            );
        }
    }

    /// Takes note that the document can't be read. What was read a short time ago still counts.
    pub(crate) fn lose_sight(&self) {
        let known = self.known.load_full();
        if known.read_at.is_none() && !known.is_unread {
            self.replace(&known, TokenTable { is_unread: true, ..TokenTable::default() });
        }
        self.forget_if_old();
    }

    /// Forgets tokens that were read too long ago. Each use checks too: a process that was stopped goes on with requests first.
    fn forget_if_old(&self) {
        let known = self.known.load();
        // A store without tokens is open to all, and stays so while it can't be read.
        if !known.are_there || known.read_at.is_none_or(|at| at.elapsed() <= KNOWN_FOR) {
            return;
        }
        if self
            .replace(&known, TokenTable::outdated(known.by_hash.values().map(|(record, _)| record)))
        {
            tracing::warn!(
                "the tokens of the store can't be read: until they can, this node takes KVSTORE_TOKEN, and others for /metrics alone"
            );
        }
    }

    /// Replaces what was known before; `false` where that is known no more.
    fn replace(&self, before: &Arc<TokenTable>, known: TokenTable) -> bool {
        let known = Arc::new(known);
        if !Arc::ptr_eq(&self.known.compare_and_swap(before, Arc::clone(&known)), before) {
            return false;
        }
        let is_open = |known: &TokenTable| !known.is_unread && !known.are_there;
        if is_open(before) != is_open(&known) {
            self.generation.fetch_add(1, Ordering::Release);
        }
        for (hash, (_, caller)) in &before.by_hash {
            if known.by_hash.get(hash).is_none_or(|(_, still)| !Arc::ptr_eq(caller, still)) {
                caller.end();
                self.generation.fetch_add(1, Ordering::Release);
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NewToken;

    fn document(tokens: &[(&str, Right)]) -> AccessDocument {
        let record = |(name, right): &(&str, Right)| {
            let new = NewToken {
                name: (*name).into(),
                grants: vec![Grant::unscoped(&[*right])],
                ttl_seconds: Some(10),
                requests_per_second: None,
            };
            TokenRecord::new(
                new,
                Timestamp::ZERO,
                blake3::hash(name.as_bytes()).to_hex().to_string(),
            )
        };
        AccessDocument { tokens: tokens.iter().map(record).collect(), ..AccessDocument::default() }
    }

    #[test]
    fn a_token_is_good_until_it_is_revoked_or_ends() {
        let tokens = Tokens::default();
        assert!(tokens.caller(None).is_ok(), "no token is needed");
        tokens.set_own("own");
        assert_eq!(tokens.caller(None).err(), Some(Unauthenticated::NoToken));
        assert!(tokens.caller(Some(b"own")).is_ok_and(|caller| caller.has(Right::Admin)));
        tokens.learn(&document(&[("a", Right::Read), ("b", Right::Read)]), Timestamp::ZERO);
        let [a, b] = [b"a", b"b"].map(|token| tokens.caller(Some(token)).expect("a caller"));
        assert!(a.has(Right::Read) && !a.has(Right::Write));
        tokens.learn(&document(&[("a", Right::Read), ("b", Right::Write)]), Timestamp::ZERO);
        assert!(!a.has_ended() && b.has_ended(), "b has other rights now");
        assert!(tokens.caller(Some(b"b")).is_ok_and(|caller| caller.has(Right::Write)));
        tokens.learn(&document(&[("a", Right::Read)]), Timestamp::from_micros(10_000_000));
        assert!(a.has_ended(), "its time is over");
        assert_eq!(tokens.caller(Some(b"a")).err(), Some(Unauthenticated::Unknown));
    }

    #[test]
    fn an_unconfirmed_copy_allows_the_metrics_alone() {
        let (tokens, copy) =
            (Tokens::default(), document(&[("a", Right::Read), ("m", Right::Metrics)]));
        tokens.set_own("own");
        tokens.learn_stale(&copy, Timestamp::ZERO);
        assert_eq!(
            (tokens.caller(Some(b"a")).err(), tokens.can_admit()),
            (Some(Unauthenticated::Unread), false)
        );
        assert!(
            tokens.scraper(b"m", Timestamp::ZERO).is_some()
                && tokens.scraper(b"a", Timestamp::ZERO).is_none()
        );
        assert!(
            tokens.scraper(b"m", Timestamp::from_micros(10_000_000)).is_none(),
            "it has expired"
        );
        tokens.learn(&document(&[("a", Right::Read)]), Timestamp::ZERO);
        tokens.learn_stale(&copy, Timestamp::ZERO);
        assert!(
            tokens.can_admit() && tokens.scraper(b"m", Timestamp::ZERO).is_none(),
            "a confirmed document outranks the copy"
        );
    }

    #[test]
    fn a_store_with_tokens_is_closed_without_the_servers_own() {
        let tokens = Tokens::default();
        tokens.learn(&document(&[("a", Right::Read)]), Timestamp::ZERO);
        assert_eq!(tokens.caller(Some(b"a")).err(), Some(Unauthenticated::NotConfigured));
    }

    #[test]
    fn what_the_first_token_has_open_ends_with_it() {
        let tokens = Tokens::default();
        tokens.set_own("old");
        let caller = tokens.caller(Some(b"old")).expect("a caller");
        tokens.set_own("old");
        assert!(!caller.has_ended(), "it is the same");
        tokens.set_own("new");
        assert!(
            caller.has_ended()
                && tokens.caller(Some(b"old")).is_err()
                && tokens.caller(Some(b"new")).is_ok()
        );
    }

    #[test]
    fn nobody_is_called_unknown_while_the_tokens_can_not_be_read() {
        let (open, closed) = (Tokens::default(), Tokens::default());
        closed.set_own("own");
        for tokens in [&open, &closed] {
            tokens.lose_sight();
            assert_eq!(
                (tokens.caller(Some(b"a")).err(), tokens.can_admit()),
                (Some(Unauthenticated::Unread), tokens.has_own())
            );
            tokens.learn(&AccessDocument::default(), Timestamp::ZERO);
            tokens.lose_sight();
        }
        assert!(open.caller(None).is_ok() && closed.caller(Some(b"own")).is_ok());
        assert_eq!(closed.caller(Some(b"a")).err(), Some(Unauthenticated::Unknown));
    }
}
