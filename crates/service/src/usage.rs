//! Measures the space that one page of keys uses. The client adds up the pages, so the server keeps
//! no state for a scan. Only headers and the heads of collections are read.

use std::cmp::Reverse;

use kvstore_types::{
    CollectionKind, Consistency, Entry, Key, KeyRange, MediaType, Projection, RangeQuery,
};

use crate::{
    Permission, ServiceError, Session,
    collections::CollectionSize,
    limits::{USAGE_HEADS_PER_READ, USAGE_RANKED_KEYS_MAX},
    read_page::read_page,
};

#[derive(Debug, Default)]
#[non_exhaustive]
pub struct UsagePage {
    pub totals: UsageTotals,
    /// The folders' prefixes and totals, in key order.
    pub folders: Vec<(String, UsageTotals)>,
    pub largest: Vec<KeyUsage>,
    pub longest: Vec<KeyUsage>,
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
    /// The uncompressed size of the key and its value or elements.
    pub bytes: u64,
    /// The number of elements of a collection.
    pub length: Option<u64>,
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
        while usage.next.is_none()
            && let Some(scope) = scopes.next()
        {
            let after = after.clone().filter(|after| after.as_str() >= scope);
            if after.as_ref().is_some_and(|after| !after.as_str().starts_with(scope)) {
                continue;
            }
            let query = RangeQuery {
                after,
                projection: Projection::Header,
                ..RangeQuery::of(KeyRange::prefix(scope))
            };
            let read = read_page(&*self.store, &query, Consistency::Linearizable).await?;
            let entries = &read.value.entries;
            for (entry, size) in entries.iter().zip(self.collection_sizes(entries).await?) {
                usage.add(entry, size, folder(entry.key.as_str(), prefix, delimiter));
            }
            let last = scopes.peek().and(entries.last()).map(|entry| entry.key.clone());
            usage.next = read.value.next.clone().or(last);
        }
        Ok(usage)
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
        scopes.dedup_by(|later, earlier| later.starts_with(*earlier));
        if scopes.is_empty() { Err(forbidden) } else { Ok(scopes) }
    }

    /// Returns a size for each entry that is still a collection.
    async fn collection_sizes(
        &self,
        entries: &[Entry],
    ) -> Result<Vec<Option<CollectionSize>>, ServiceError> {
        let mut sizes: Vec<_> = entries.iter().map(|_| None).collect();
        let mut heads: Vec<_> = (entries.iter().zip(&mut sizes))
            .filter(|(entry, _)| CollectionKind::of(entry.media_type.as_ref()).is_some())
            .collect();
        for heads in heads.chunks_mut(USAGE_HEADS_PER_READ) {
            let keys: Vec<_> = heads.iter().map(|(entry, _)| entry.key.clone()).collect();
            let read = self.store.read_many(&keys, Consistency::Linearizable).await?;
            for ((_, size), head) in heads.iter_mut().zip(&read.value) {
                **size = head.as_ref().and_then(CollectionSize::of_entry);
            }
            tokio::task::yield_now().await;
        }
        Ok(sizes)
    }
}

impl UsagePage {
    fn add(&mut self, entry: &Entry, size: Option<CollectionSize>, folder: Option<&str>) {
        let media_type = entry.media_type.as_ref();
        let kind = CollectionKind::of(media_type);
        let value_bytes = size.as_ref().map_or(entry.header.value_len, |size| match kind {
            Some(CollectionKind::SortedSet) => size.bytes + size.length * size_of::<f64>() as u64,
            // The head of a hash also counts the JSON punctuation of each field.
            Some(CollectionKind::Hash) => {
                size.bytes.saturating_sub(size.length * r#""":"","#.len() as u64)
            }
            _ => size.bytes,
        });
        let plain = if media_type.is_some_and(MediaType::is_json) { "json" } else { "string" };
        let usage = KeyUsage {
            key: entry.key.clone(),
            type_name: kind.map_or(plain, CollectionKind::name),
            bytes: entry.key.as_bytes().len() as u64 + value_bytes,
            length: size.map(|size| size.length),
        };
        if let Some(folder) = folder
            && self.folders.last().is_none_or(|(last, _)| last != folder)
        {
            self.folders.push((folder.into(), UsageTotals::default()));
        }
        let of_folder = folder.and(self.folders.last_mut()).map(|(_, totals)| totals);
        for totals in of_folder.into_iter().chain([&mut self.totals]) {
            totals.keys += 1;
            totals.bytes += usage.bytes;
            totals.keys_without_ttl += u64::from(entry.header.expires_at.is_none());
        }
        rank(&mut self.largest, &usage, |usage| Some(usage.bytes));
        rank(&mut self.longest, &usage, |usage| usage.length);
    }
}

fn rank(ranking: &mut Vec<KeyUsage>, usage: &KeyUsage, measure: fn(&KeyUsage) -> Option<u64>) {
    if measure(usage) > ranking.get(USAGE_RANKED_KEYS_MAX - 1).and_then(measure) {
        ranking.push(usage.clone());
        ranking.sort_by_key(|usage| Reverse(measure(usage)));
        ranking.truncate(USAGE_RANKED_KEYS_MAX);
    }
}

fn folder<'a>(key: &'a str, prefix: &str, delimiter: Option<&str>) -> Option<&'a str> {
    let rest = key.strip_prefix(prefix)?;
    let (_, name) =
        delimiter.map_or_else(|| rest.split_once([':', '/']), |text| rest.split_once(text))?;
    key.strip_suffix(name)
}
