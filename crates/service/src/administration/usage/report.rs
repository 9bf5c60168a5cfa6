//! The report on the space that one page of keys uses: totals, folders, and rankings of the largest
//! and most active keys.

use kvstore_structures::CollectionSize;
use kvstore_types::{CollectionKind, Entry, Key, MediaType, Timestamp};

use super::collection_sizes::CollectionSizes;
use crate::limits::{USAGE_ACTIVE_LENGTH_MIN, USAGE_RANKED_KEYS_MAX};

#[derive(Debug, Default)]
#[non_exhaustive]
pub struct UsagePage {
    pub totals: UsageTotals,
    /// The folders' prefixes and totals, in key order.
    pub folders: Vec<(String, UsageTotals)>,
    pub largest: Vec<KeyUsage>,
    /// The longest collections of each type.
    pub longest: Vec<KeyUsage>,
    /// The most recently changed queues of each type, which longer collections cannot hide.
    pub active: Vec<KeyUsage>,
    pub next: Option<Key>,
}

#[derive(Debug, Default, Clone, Copy)]
#[non_exhaustive]
pub struct UsageTotals {
    pub keys: u64,
    pub bytes: u64,
    pub keys_without_ttl: u64,
}

#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct KeyUsage {
    pub key: Key,
    pub type_name: &'static str,
    /// The uncompressed size of the key, its original Redis name, and its value or elements.
    pub bytes: u64,
    /// The number of elements of a collection.
    pub length: Option<u64>,
    /// The number of pending entries of a stream that has consumer groups.
    pub pending: Option<u64>,
    pub updated_at: Timestamp,
}

impl UsagePage {
    pub(super) fn add(
        &mut self,
        entry: &Entry,
        sizes: CollectionSizes,
        name_bytes: u64,
        folder: Option<&str>,
    ) {
        let kind = CollectionKind::of(entry.media_type.as_ref());
        let usage = KeyUsage::new(entry, kind, sizes, name_bytes);

        self.totals.add(entry, usage.bytes);
        if let Some(folder) = folder {
            self.add_to_folder(folder, entry, usage.bytes);
        }

        self.add_to_rankings(&usage, kind);
    }

    /// Keys arrive in order, so a key belongs either to the last folder or to a new one.
    fn add_to_folder(&mut self, folder: &str, entry: &Entry, bytes: u64) {
        match self.folders.last_mut() {
            Some((last, totals)) if last == folder => totals.add(entry, bytes),
            _ => {
                let mut totals = UsageTotals::default();
                totals.add(entry, bytes);
                self.folders.push((folder.into(), totals));
            }
        }
    }

    fn add_to_rankings(&mut self, usage: &KeyUsage, kind: Option<CollectionKind>) {
        rank(&mut self.largest, usage, RankedAmong::All, |usage| usage.bytes);

        let Some(length) = usage.length else { return };
        rank(&mut self.longest, usage, RankedAmong::SameType, |usage| usage.length);

        let may_be_queue = !matches!(kind, Some(CollectionKind::Set | CollectionKind::Hash));
        let backlog = length.max(usage.pending.unwrap_or(0));
        if may_be_queue && backlog >= USAGE_ACTIVE_LENGTH_MIN {
            rank(&mut self.active, usage, RankedAmong::SameType, |usage| usage.updated_at);
        }
    }
}

impl UsageTotals {
    fn add(&mut self, entry: &Entry, bytes: u64) {
        self.keys += 1;
        self.bytes += bytes;
        if entry.header.expires_at.is_none() {
            self.keys_without_ttl += 1;
        }
    }
}

impl KeyUsage {
    fn new(
        entry: &Entry,
        kind: Option<CollectionKind>,
        sizes: CollectionSizes,
        name_bytes: u64,
    ) -> Self {
        let CollectionSizes { elements, groups, .. } = sizes;
        let value_bytes =
            elements.as_ref().map_or(entry.header.value_len, |size| element_bytes(kind, size));

        let is_json = entry.media_type.as_ref().is_some_and(MediaType::is_json);
        let plain_type = if is_json { "json" } else { "string" };

        Self {
            key: entry.key.clone(),
            type_name: kind.map_or(plain_type, CollectionKind::name),
            bytes: entry.key.as_bytes().len() as u64 + name_bytes + value_bytes + groups.bytes,
            length: elements.map(|size| size.length),
            pending: (groups.groups > 0).then_some(groups.pending),
            updated_at: entry.header.updated_at,
        }
    }
}

/// Returns the size of a collection's elements, including the scores of a sorted set.
fn element_bytes(kind: Option<CollectionKind>, size: &CollectionSize) -> u64 {
    match kind {
        Some(CollectionKind::SortedSet) => size.bytes + size.length * size_of::<f64>() as u64,
        // The recorded size of a hash also counts the JSON punctuation of each field.
        Some(CollectionKind::Hash) => {
            size.bytes.saturating_sub(size.length * r#""":"","#.len() as u64)
        }
        _ => size.bytes,
    }
}

/// The keys with which a key competes for a place in a ranking.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RankedAmong {
    All,
    SameType,
}

/// Inserts a key into a descending ranking, which keeps a limited number of keys per `scope`.
fn rank<T: Ord>(
    ranking: &mut Vec<KeyUsage>,
    usage: &KeyUsage,
    scope: RankedAmong,
    measure: fn(&KeyUsage) -> T,
) {
    let place = ranking.partition_point(|other| measure(other) >= measure(usage));

    let mut competitors = ranking
        .iter()
        .enumerate()
        .filter(|(_, other)| scope == RankedAmong::All || other.type_name == usage.type_name);

    // If all places are taken, either this key or the competitor in the last place must go.
    if let Some((last_place, _)) = competitors.nth(USAGE_RANKED_KEYS_MAX - 1) {
        if place > last_place {
            return;
        }
        ranking.remove(last_place);
    }

    ranking.insert(place, usage.clone());
}
