//! Proves that kvstore has exactly the revisions that the [ledger](Ledger) expects.
//!
//! The change feed must show each write of the import, and no other write of a selected key. Any key for
//! which that fails is in *doubt*, and its header decides. If the feed is reset or turns out to have a gap,
//! a listing of all headers replaces it once. Without a feed, the last pass makes that listing.
//!
//! A copy that kvstore has lost is made again, whereas another program's write stops the import. Expiry,
//! eviction and the deletion of expired fields are neither.

use anyhow::bail;
use foldhash::HashMap;
use kvstore_client::{Change, Changes};
use kvstore_storage::CacheSettings;
use kvstore_types::{CollectionKind, Key, redis_names::is_shortened};

use crate::import::{
    record::display::display_key,
    redis::{
        destination::{KeyScope, StoredEntry, TargetServer},
        expiry_mode::ExpiryMode,
        fingerprint::{Fingerprint, expires_soon, now_millis},
        ledger::{FoundEntry, Ledger, WriteResult},
        visitor::RedisKey,
    },
};

#[derive(Clone, Copy, Default)]
struct Doubt {
    feed: FeedEvidence,
    /// Set if a write of the import has met another revision than it expected.
    conflict: Option<WriteResult>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum FeedEvidence {
    #[default]
    Agrees,
    /// The feed has not shown the import's latest write.
    LacksWrite,
    /// The key's latest change is not from the import.
    HasOtherWrite,
}

pub(super) struct CopyProof<'a> {
    target: &'a TargetServer,
    scope: &'a KeyScope,
    cache: Option<CacheSettings>,
    feed: Option<Changes>,
    doubts: HashMap<Key, Doubt>,
    needs_listing: bool,
    listing: u32,
    /// The number of keys that kvstore has lost or reverted.
    lost_keys: u64,
}

impl<'a> CopyProof<'a> {
    /// Must precede the first listing of the destination.
    pub(super) fn start(target: &'a TargetServer, scope: &'a KeyScope) -> anyhow::Result<Self> {
        Ok(Self {
            target,
            scope,
            cache: target.cache()?,
            feed: target.open_feed(scope.common_prefix())?,
            doubts: HashMap::default(),
            needs_listing: false,
            listing: 0,
            lost_keys: 0,
        })
    }

    /// Makes the next check cover every key, even without a feed.
    pub(super) const fn require_all_keys(&mut self) {
        self.needs_listing |= self.feed.is_none();
    }

    /// Corrects the ledger and requests repairs. No batch may be in flight. Returns the number of lost keys.
    pub(super) fn check(&mut self, ledger: &mut Ledger) -> anyhow::Result<u64> {
        ledger.take_receipts();
        for (key, result) in ledger.take_results() {
            if result != WriteResult::Applied {
                self.doubts.entry(key).or_default().conflict = Some(result);
            } else if self.feed.is_some() {
                self.doubts.entry(key).or_default().feed = FeedEvidence::LacksWrite;
            }
        }
        self.read_feed(ledger)?;

        if !self.needs_listing {
            self.resolve_doubts(ledger)?;
        }
        if self.needs_listing {
            self.compare_listing(ledger)?;
            self.resolve_doubts(ledger)?;
            self.needs_listing = false;
        }
        Ok(std::mem::take(&mut self.lost_keys))
    }

    fn read_feed(&mut self, ledger: &mut Ledger) -> anyhow::Result<()> {
        while let Some(feed) = &mut self.feed {
            let Some(changes) = self.target.read_feed(feed)? else {
                self.needs_listing = true;
                break;
            };

            let is_current = feed.is_current();
            for change in changes {
                self.observe(change, ledger);
            }
            if is_current {
                break;
            }
        }
        Ok(())
    }

    fn observe(&mut self, change: Change, ledger: &mut Ledger) {
        let (key, revision, agrees) = match change {
            Change::Put(entry) => {
                let agrees = ledger.revision(&entry.key) == Some(entry.revision);
                (entry.key, entry.revision, agrees)
            }
            Change::Deleted(key, revision) => {
                if self.is_cached(&key) && ledger.revision(&key).is_some_and(|own| own < revision) {
                    ledger.forget(&key);
                }
                let agrees = ledger.revision(&key).is_none();
                (key, revision, agrees)
            }
            Change::Expired(key, revision) => {
                if ledger.revision(&key) == Some(revision) {
                    ledger.forget(&key);
                }
                return;
            }
        };

        if agrees {
            if let Some(doubt) = self.doubts.remove(&key)
                && doubt.conflict.is_some()
            {
                self.doubts.insert(key, Doubt { feed: FeedEvidence::Agrees, ..doubt });
            }
        } else if ledger.is_own(revision) {
            self.doubts.entry(key).or_default().feed = FeedEvidence::LacksWrite;
        } else if ledger.revision(&key).is_some() || self.may_be_extra(&key) {
            self.doubts.entry(key).or_default().feed = FeedEvidence::HasOtherWrite;
        }
    }

    /// The feed does not show the full name of a shortened key.
    fn may_be_extra(&self, key: &Key) -> bool {
        !self.target.keeps_extra_keys
            && (is_shortened(key.as_str()) || self.scope.origin(key, None).is_some())
    }

    fn resolve_doubts(&mut self, ledger: &mut Ledger) -> anyhow::Result<()> {
        let keys: Vec<Key> = self.doubts.keys().cloned().collect();
        for (key, entry) in keys.iter().zip(self.target.read_headers(&keys)?) {
            self.judge(key, entry.as_ref(), ledger)?;
        }
        Ok(())
    }

    fn compare_listing(&mut self, ledger: &mut Ledger) -> anyhow::Result<()> {
        self.cache = self.target.cache()?;
        self.feed = self.target.open_feed(self.scope.common_prefix())?;
        self.listing += 1;

        let target = self.target;
        target.list(self.scope.prefixes(), |entries| {
            for entry in &entries {
                if let Some(copy) = ledger.copy_mut(&entry.key) {
                    copy.listing = self.listing;
                }
                self.judge(&entry.key, Some(entry), ledger)?;
            }
            Ok(())
        })?;

        let unlisted = ledger.unlisted_copies(self.listing);
        unlisted.iter().try_for_each(|key| self.judge(key, None, ledger))
    }

    /// Settles any doubt about a key, given its present header.
    fn judge(
        &mut self,
        key: &Key,
        entry: Option<&StoredEntry>,
        ledger: &mut Ledger,
    ) -> anyhow::Result<()> {
        let doubt = self.doubts.remove(key).unwrap_or_default();
        let is_copy = ledger.copy_mut(key).is_some();

        match entry {
            Some(entry) if is_copy => self.judge_copy(entry, doubt, ledger),
            Some(entry) => self.judge_other(entry, doubt, ledger),
            None => self.judge_missing(key, doubt, ledger),
        }
    }

    fn judge_copy(
        &mut self,
        entry: &StoredEntry,
        doubt: Doubt,
        ledger: &mut Ledger,
    ) -> anyhow::Result<()> {
        let key = &entry.key;
        let Some(copy) = ledger.copy_mut(key) else { return Ok(()) };

        if entry.revision == copy.revision && doubt.conflict != Some(WriteResult::Interleaved) {
            // A feed that has skipped this write may have skipped anything.
            self.needs_listing |= doubt.feed == FeedEvidence::LacksWrite;
        } else if entry.revision < copy.revision {
            self.record_loss(key, ledger);
            ledger.add_leftover(key, entry.as_found());
        } else if let Some(fields) = &copy.fields
            && self.has_fields(entry, fields)?
        {
            copy.revision = entry.revision;
        } else {
            return stop_at_foreign_write(key, "has written");
        }
        Ok(())
    }

    fn judge_missing(
        &mut self,
        key: &Key,
        doubt: Doubt,
        ledger: &mut Ledger,
    ) -> anyhow::Result<()> {
        let should_exist = ledger.copy_mut(key).is_some_and(|copy| {
            let has_fields =
                copy.fields.as_ref().is_none_or(|fields| fields.outlasts(now_millis()));
            has_fields && !expires_soon(copy.expires_at_millis)
        });

        if should_exist && !self.is_cached(key) {
            if self.feed.is_none() {
                return stop_at_foreign_write(key, "has deleted, or kvstore has lost,");
            }
            if doubt.feed == FeedEvidence::HasOtherWrite {
                return stop_at_foreign_write(key, "has deleted");
            }
            self.record_loss(key, ledger);
        }
        ledger.forget(key);
        Ok(())
    }

    /// Judges an entry that is no current copy.
    fn judge_other(
        &mut self,
        entry: &StoredEntry,
        doubt: Doubt,
        ledger: &mut Ledger,
    ) -> anyhow::Result<()> {
        let key = &entry.key;
        let is_explained =
            |earlier: FoundEntry| earlier.may_have_field_ttls || entry.revision <= earlier.revision;

        if ledger.leftover(key).is_some_and(is_explained) {
            ledger.add_leftover(key, entry.as_found());
        } else if ledger.kept(key).is_some_and(is_explained) {
            ledger.keep(key, entry.as_found());
        } else if ledger.is_own(entry.revision) {
            // The import has deleted this copy, or has expected it to expire.
            if !expires_soon(entry.expires_at_millis) {
                self.record_loss(key, ledger);
            }
            ledger.add_leftover(key, entry.as_found());
        } else {
            let is_extra = !self.target.keeps_extra_keys
                && self.scope.origin(key, entry.redis_name.as_deref()).is_some();
            if is_extra || doubt.conflict.is_some() || ledger.leftover(key).is_some() {
                return stop_at_foreign_write(key, "has written");
            }
        }
        Ok(())
    }

    fn record_loss(&mut self, key: &Key, ledger: &mut Ledger) {
        ledger.request_repair(key, None);
        self.lost_keys += 1;
        self.needs_listing = true;
    }

    /// Returns whether a hash differs from its copy only in fields that have expired.
    fn has_fields(&self, entry: &StoredEntry, copied: &Fingerprint) -> anyhow::Result<bool> {
        let expires_at_millis = entry.expires_at_millis;
        let unnamed = RedisKey { database: 0, name: Vec::new(), expires_at_millis };
        let mut present = Fingerprint::new(&unnamed, Some(CollectionKind::Hash));

        let is_hash = self.target.read_fields(&entry.key, |field| present.add_element(&field))?;
        let mode = ExpiryMode::AbsoluteTimes;
        Ok(is_hash && !Fingerprint::differ(Some(copied), Some(&present), now_millis(), mode))
    }

    fn is_cached(&self, key: &Key) -> bool {
        self.cache.as_ref().is_some_and(|cache| cache.covers(key.as_str()))
    }
}

fn stop_at_foreign_write(key: &Key, action: &str) -> anyhow::Result<()> {
    bail!(
        "another program {action} the key {} in kvstore, and the import has left it as it is. If your \
         applications already use kvstore, do not import again",
        display_key(key.as_bytes())
    )
}
