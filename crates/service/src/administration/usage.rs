//! Measures the space that one page of keys uses. The client adds up the pages, so the server keeps
//! no state for a scan. Only headers, the heads of collections, consumer groups and samples of large
//! hashes are read.
//!
//! The *head* of a collection is the entry under its key, which records its length and size. A
//! *scope* is a key prefix that the caller may read.

use std::sync::Arc;

use kvstore_types::{
    CollectionKind, Consistency, Entry, Key, KeyRange, MediaType, Page, Projection, RangeQuery,
    Timestamp, escape,
};

use crate::{
    Caller, Permission, ServiceError, Session, TransactionView, ViewError,
    collections::{Collection, CollectionSize, GroupsSize, is_hash_head},
    entries::read_range::page::read_page,
    limits::{
        USAGE_ACTIVE_LENGTH_MIN, USAGE_GROUPS_MAX, USAGE_HEADS_PER_READ, USAGE_RANKED_KEYS_MAX,
        USAGE_SAMPLE_BYTES,
    },
    redis::long_names::record_sizes,
};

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

/// The sizes of a collection's elements and of its consumer groups.
#[derive(Default)]
struct CollectionSizes {
    /// This is `None` unless the entry is a collection.
    elements: Option<CollectionSize>,
    groups: GroupsSize,
}

impl Session<'_> {
    /// Measures the next page of those keys with `prefix` that the caller may read. A folder ends
    /// with the first `delimiter` after the prefix, which is `:` or `/` by default.
    ///
    /// # Errors
    /// Fails if the caller may read none of the keys, the memory budget is exhausted, or the store
    /// fails.
    pub async fn usage(
        &self,
        prefix: &str,
        delimiter: Option<&str>,
        after: Option<Key>,
    ) -> Result<UsagePage, ServiceError> {
        let mut usage = UsagePage::default();
        let mut scopes = self.readable_scopes(prefix)?.into_iter().peekable();
        while let Some(scope) = scopes.next() {
            let Some(query) = scope_query(scope, after.as_ref()) else { continue };
            let read = read_page(&*self.store, &query, Consistency::Linearizable).await?;
            let measured =
                self.measure_entries(&read.value.entries, prefix, delimiter, &mut usage).await?;

            let has_more_scopes = scopes.peek().is_some();
            usage.next = next_cursor(&read.value, measured, has_more_scopes).cloned();
            if usage.next.is_some() {
                break;
            }
        }
        Ok(usage)
    }

    /// Adds entries to `usage` until the cost limit of a page is reached, and returns those
    /// entries.
    async fn measure_entries<'a>(
        &self,
        entries: &'a [Entry],
        prefix: &str,
        delimiter: Option<&str>,
        usage: &mut UsagePage,
    ) -> Result<&'a [Entry], ServiceError> {
        let sizes = self.collection_sizes(entries).await?;
        let measured = entries.get(..sizes.len()).unwrap_or(entries);
        let name_sizes = record_sizes(&*self.store, measured).await?;

        for ((entry, size), name_bytes) in measured.iter().zip(sizes).zip(name_sizes) {
            usage.add(entry, size, name_bytes, folder(entry.key.as_str(), prefix, delimiter));
        }
        Ok(measured)
    }

    /// Returns sorted, disjoint prefixes that cover the readable keys under `prefix`.
    fn readable_scopes<'a>(&'a self, prefix: &'a str) -> Result<Vec<&'a str>, ServiceError> {
        let Err(forbidden) = self.caller.check_range(Permission::Read, &KeyRange::prefix(prefix))
        else {
            return Ok(vec![prefix]);
        };

        let mut scopes = self.caller.prefixes(Permission::Read)?;
        scopes.retain(|scope| scope.starts_with(prefix));
        scopes.sort_unstable();
        // In sorted order, a prefix is followed by the prefixes that it covers, which are dropped.
        scopes.dedup_by(|later, earlier| later.starts_with(*earlier));
        if scopes.is_empty() { Err(forbidden) } else { Ok(scopes) }
    }

    /// Returns the sizes of each entry in order. They are empty unless the entry is a collection.
    /// The result ends early if the entries have many consumer groups or large hashes.
    async fn collection_sizes(
        &self,
        entries: &[Entry],
    ) -> Result<Vec<CollectionSizes>, ServiceError> {
        let mut sizes = Vec::with_capacity(entries.len());
        let mut cost = 0;
        let collections: Vec<_> = (entries.iter().enumerate())
            .filter(|(_, entry)| CollectionKind::of(entry.media_type.as_ref()).is_some())
            .collect();

        for chunk in collections.chunks(USAGE_HEADS_PER_READ) {
            let keys: Vec<_> = chunk.iter().map(|(_, entry)| entry.key.clone()).collect();
            let read = self.store.read_many(&keys, Consistency::Linearizable).await?;

            for ((index, _), head) in chunk.iter().zip(&read.value) {
                let Some(head) = head else { continue };
                let size = self.measure_collection(head, &mut cost).await?;
                // The entries since the previous collection have no sizes.
                sizes.resize_with(*index, CollectionSizes::default);
                sizes.push(size);
                if cost >= USAGE_GROUPS_MAX {
                    return Ok(sizes);
                }
            }
            tokio::task::yield_now().await;
        }

        sizes.resize_with(entries.len(), CollectionSizes::default);
        Ok(sizes)
    }

    /// Measures one collection. Each sampled hash and each consumer group adds 1 to `cost`.
    async fn measure_collection(
        &self,
        head: &Entry,
        cost: &mut u64,
    ) -> Result<CollectionSizes, ServiceError> {
        let Some(mut size) = CollectionSize::of_entry(head) else {
            return Ok(CollectionSizes::default());
        };

        // The head of a hash counts JSON escapes that are not stored, so a sample estimates them.
        // Sampling small hashes or huge fields would make the scan read most of the data. The hash
        // must therefore fill at least one sample, and its average field must be smaller than one.
        let size_in_samples = size.bytes / USAGE_SAMPLE_BYTES;
        let is_large = size_in_samples >= 1;
        let has_small_fields = size_in_samples < size.length;
        if is_hash_head(head) && is_large && has_small_fields {
            let escapes = self.read_escape_bytes(&head.key).await?;
            size.bytes = size.bytes.saturating_sub(escapes);
            *cost += 1;
        }

        let mut groups = GroupsSize::default();
        let has_consumer_groups = size.grouped_last_id.is_some();
        if has_consumer_groups {
            groups = self.groups_size(head).await?;
            *cost += groups.groups.max(1);
        }

        Ok(CollectionSizes { elements: Some(size), groups })
    }

    async fn read_escape_bytes(&self, key: &Key) -> Result<u64, ServiceError> {
        let caller = Arc::clone(Caller::unrestricted());
        let keys = vec![key.clone()];
        let key = key.clone();
        let retries = u32::MAX;
        let read = self.read_snapshot(caller, keys, retries, move |view: &mut TransactionView| {
            escape_bytes(view, &key)
        });
        Ok(read.await??)
    }
}

impl UsagePage {
    fn add(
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
        rank(&mut self.largest, usage, Rivals::All, |usage| usage.bytes);

        let Some(length) = usage.length else { return };
        rank(&mut self.longest, usage, Rivals::SameType, |usage| usage.length);

        let may_be_queue = !matches!(kind, Some(CollectionKind::Set | CollectionKind::Hash));
        let backlog = length.max(usage.pending.unwrap_or(0));
        if may_be_queue && backlog >= USAGE_ACTIVE_LENGTH_MIN {
            rank(&mut self.active, usage, Rivals::SameType, |usage| usage.updated_at);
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
        let CollectionSizes { elements, groups } = sizes;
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

/// Returns the query for the headers in `scope` that follow `cursor`, or `None` if the cursor is
/// already past the scope.
fn scope_query(scope: &str, cursor: Option<&Key>) -> Option<RangeQuery> {
    // A cursor before the scope does not restrict the query.
    let after = cursor.filter(|cursor| cursor.as_str() >= scope);
    let is_past_scope = after.is_some_and(|after| !after.as_str().starts_with(scope));
    if is_past_scope {
        return None;
    }

    let range = KeyRange::prefix(scope);
    Some(RangeQuery {
        after: after.cloned(),
        projection: Projection::Header,
        ..RangeQuery::of(range)
    })
}

/// Returns the key after which the client's next request continues. `None` means that this request
/// goes on to the next scope, or that the scan is complete if no scope is left.
fn next_cursor<'a>(
    page: &'a Page,
    measured: &'a [Entry],
    has_more_scopes: bool,
) -> Option<&'a Key> {
    let has_unmeasured_entries = measured.len() < page.entries.len();
    if has_unmeasured_entries && let Some(last) = measured.last() {
        return Some(&last.key);
    }

    // A request ends with its scope, and the cursor is the scope's last key. The next request
    // finds nothing after that key and goes on to the next scope. An empty page has no last key, so
    // in that case the current request goes on.
    let is_scope_finished = page.next.is_none();
    if is_scope_finished && has_more_scopes {
        return page.entries.last().map(|entry| &entry.key);
    }
    page.next.as_ref()
}

/// Returns the size of a collection's elements, including the scores of a sorted set.
fn element_bytes(kind: Option<CollectionKind>, size: &CollectionSize) -> u64 {
    match kind {
        Some(CollectionKind::SortedSet) => size.bytes + size.length * size_of::<f64>() as u64,
        // The head of a hash also counts the JSON punctuation of each field.
        Some(CollectionKind::Hash) => {
            size.bytes.saturating_sub(size.length * r#""":"","#.len() as u64)
        }
        _ => size.bytes,
    }
}

/// Estimates the bytes of JSON escapes that a hash's head counts, although they are not stored.
fn escape_bytes(view: &mut TransactionView, key: &Key) -> Result<u64, ViewError> {
    let hash = match Collection::open(view, key.clone(), CollectionKind::Hash) {
        // The hash has been replaced since its head was read.
        Err(ViewError::WrongType) => return Ok(0),
        hash => hash?,
    };

    let mut sampled_bytes = 0;
    let mut sampled_escapes = 0;
    let reverse = false;
    hash.visit(view, 0..hash.len(), reverse, |_, element| {
        for field in element.fields() {
            let json = serde_json::Value::from(&*escape::to_text(&field)).to_string();
            let quoted_length = field.len() + "\"\"".len();
            sampled_bytes += (json.len() + ",".len()) as u64;
            sampled_escapes += json.len().saturating_sub(quoted_length) as u64;
        }
        let needs_more = sampled_bytes < USAGE_SAMPLE_BYTES;
        Ok::<_, ViewError>(needs_more)
    })?;

    // The whole hash is assumed to have the same share of escapes as the sample.
    let total_bytes = hash.paged_bytes().unwrap_or(0);
    Ok(total_bytes.saturating_mul(sampled_escapes) / sampled_bytes.max(1))
}

/// The keys with which a key competes for a place in a ranking.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rivals {
    All,
    SameType,
}

/// Inserts a key into a descending ranking, in which it competes only with its rivals.
fn rank<T: Ord>(
    ranking: &mut Vec<KeyUsage>,
    usage: &KeyUsage,
    rivals: Rivals,
    measure: fn(&KeyUsage) -> T,
) {
    let place = ranking.partition_point(|other| measure(other) >= measure(usage));

    // `last` is the index of the rival in the last allowed place, if the rivals fill all places.
    // The key is not ranked if it would follow that rival, and otherwise pushes that rival out.
    let mut ranked_rivals = ranking
        .iter()
        .enumerate()
        .filter(|(_, other)| rivals == Rivals::All || other.type_name == usage.type_name);
    if let Some((last, _)) = ranked_rivals.nth(USAGE_RANKED_KEYS_MAX - 1) {
        if last < place {
            return;
        }
        ranking.remove(last);
    }

    ranking.insert(place, usage.clone());
}

/// Returns `key` up to and including the first delimiter after `prefix`, if there is a delimiter.
fn folder<'a>(key: &'a str, prefix: &str, delimiter: Option<&str>) -> Option<&'a str> {
    let rest = key.strip_prefix(prefix)?;
    let (_, name) = match delimiter {
        Some(delimiter) => rest.split_once(delimiter)?,
        None => rest.split_once([':', '/'])?,
    };
    key.strip_suffix(name)
}
