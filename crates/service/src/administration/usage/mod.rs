//! Measures the space that one page of keys uses. The client adds up the pages, so the server keeps
//! no state for a scan.
//!
//! A *scope* is a key prefix that the caller may read. A caller with several scopes gets them one
//! after another.

mod collection_sizes;
mod report;

use kvstore_structures::{Permission, ServiceError, read_page, record_sizes};
use kvstore_types::{Consistency, Entry, Key, KeyRange, Page, Projection, RangeQuery};

pub use self::report::{KeyUsage, UsagePage, UsageTotals};
use crate::Session;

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

    /// Adds the leading entries to `usage`, and returns those entries. It stops early if the
    /// collections among them are expensive to measure.
    async fn measure_entries<'a>(
        &self,
        entries: &'a [Entry],
        prefix: &str,
        delimiter: Option<&str>,
        usage: &mut UsagePage,
    ) -> Result<&'a [Entry], ServiceError> {
        let sizes = self.collection_sizes(entries).await?;
        let measured = entries.get(..sizes.len()).unwrap_or(entries);
        // A Redis name that is too long for a key is stored in a separate record.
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

/// Returns `key` up to and including the first delimiter after `prefix`, if there is a delimiter.
fn folder<'a>(key: &'a str, prefix: &str, delimiter: Option<&str>) -> Option<&'a str> {
    let rest = key.strip_prefix(prefix)?;
    let (_, name) = match delimiter {
        Some(delimiter) => rest.split_once(delimiter)?,
        None => rest.split_once([':', '/'])?,
    };
    key.strip_suffix(name)
}
