//! Lists a range with a delimiter. Keys that continue after the next delimiter are grouped into one
//! common prefix, like files in a directory.
//!
//! Each common prefix is skipped with a single seek, regardless of how many keys it covers. A page
//! therefore takes several store reads and is not a consistent snapshot.
//!
//! For example, with the delimiter `/`, the keys `a/1`, `a/2` and `b` yield the common prefix `a/`
//! and the entry `b`. In a forward listing, the cursor after that prefix is `a/` followed by one
//! `char::MAX`, which keeps it short. Before the next read, `expand_cursor` pads that cursor to the
//! maximum key length, so that the read skips every key under `a/`.

use std::time::Instant;

use kvstore_storage::{Reservation, ReservedRead};
use kvstore_types::{
    Consistency, Entry, Key, KeyFilter, Projection, RangeQuery, limits::KEY_CHARS_MAX,
};

use crate::{Permission, ServiceError, Session, entries::read_range::page::read_page};

/// The parameters of a listing with a delimiter.
#[derive(Debug, Clone)]
pub struct DelimitedQuery<'a> {
    /// The range to list. Its limit applies to the total of entries and common prefixes.
    pub scan: RangeQuery,
    /// The prefix of the range. Delimiters within it are ignored.
    pub prefix: &'a str,
    /// The string that ends a common prefix.
    pub delimiter: &'a str,
    /// Whether to return only the common prefixes and omit the entries.
    pub prefixes_only: bool,
}

/// One page of entries and common prefixes.
#[derive(Debug, Default)]
pub struct DelimitedPage {
    /// The entries that are not grouped under a common prefix.
    pub entries: Vec<Entry>,
    /// The common prefixes, each of which ends with the delimiter.
    pub prefixes: Vec<String>,
    /// The last key that was examined, if the range may contain more keys.
    pub next: Option<Key>,
    /// The page's memory reservations, which must be held until it has been sent.
    pub reservations: Vec<Reservation>,
}

impl DelimitedPage {
    /// Returns the number of results that count toward the limit.
    fn result_count(&self) -> usize {
        self.entries.len() + self.prefixes.len()
    }

    /// Adds entries until one of them has a common prefix, and adds that prefix instead. Returns
    /// the cursor that skips the prefix, or `None` if no entry had one.
    fn add_until_prefix(
        &mut self,
        entries: Vec<Entry>,
        query: &DelimitedQuery<'_>,
    ) -> Result<Option<Key>, ServiceError> {
        for entry in entries {
            if let Some(shared_prefix) = common_prefix(&entry.key, query.prefix, query.delimiter) {
                let cursor = cursor_after(shared_prefix, query.scan.reverse)?;
                self.prefixes.push(shared_prefix.to_owned());
                return Ok(Some(cursor));
            }

            // The filter for `prefixes_only` also passes keys that end with the delimiter, which
            // are entries and not common prefixes.
            if !query.prefixes_only {
                self.entries.push(entry);
            }
        }
        Ok(None)
    }
}

impl Session<'_> {
    /// Reads one page of a listing with a delimiter.
    ///
    /// # Errors
    /// Fails if the memory budget is exhausted or the store fails.
    pub async fn read_delimited(
        &self,
        mut query: DelimitedQuery<'_>,
    ) -> Result<DelimitedPage, ServiceError> {
        let DelimitedQuery { prefix, delimiter, .. } = query;
        let RangeQuery { limit, reverse, .. } = query.scan;
        self.caller.check_range(Permission::Read, &query.scan.range)?;
        if query.prefixes_only {
            query.scan.filter = Some(KeyFilter::contains_behind(prefix, delimiter));
            query.scan.projection = Projection::Header;
        }

        let mut listing = DelimitedPage::default();
        let mut cursor = query.scan.after.take();
        let started = Instant::now();

        // Read only one key at first, because a common prefix is often followed by another, and any
        // keys read after a common prefix are discarded. The number of keys doubles after each read
        // that finds no common prefix.
        let mut keys_per_read = 1;
        loop {
            query.scan.after = cursor.map(|after| expand_cursor(after, prefix, delimiter, reverse));
            query.scan.limit = keys_per_read.min(limit - listing.result_count());
            let ReservedRead { value: page, reservation } =
                read_page(&*self.store, &query.scan, Consistency::Linearizable).await?;
            listing.reservations.push(reservation);

            let prefix_cursor = listing.add_until_prefix(page.entries, &query)?;
            keys_per_read = if prefix_cursor.is_some() { 1 } else { keys_per_read * 2 };
            cursor = prefix_cursor.or(page.next);

            let is_full = listing.result_count() >= limit;
            let is_out_of_time = started.elapsed() > self.limits().time.scan;
            if cursor.is_none() || is_full || is_out_of_time {
                break;
            }
        }

        self.finish_listing(listing, cursor, &query.scan).await
    }

    /// Assembles the paged hashes of a listing and sets its cursor. If that shortens the page, the
    /// common prefixes after its new end are removed too.
    async fn finish_listing(
        &self,
        mut listing: DelimitedPage,
        next: Option<Key>,
        query: &RangeQuery,
    ) -> Result<DelimitedPage, ServiceError> {
        let consistency = Consistency::Linearizable;
        let shortened_after =
            self.assemble_documents(&mut listing.entries, query.projection, consistency).await?;

        if let Some(last) = &shortened_after {
            if query.reverse {
                listing.prefixes.retain(|prefix| prefix.as_str() >= last.as_str());
            } else {
                listing.prefixes.retain(|prefix| prefix.as_str() < last.as_str());
            }
        }
        listing.next = shortened_after.or(next);
        Ok(listing)
    }
}

/// Returns the part of `key` up to and including the first delimiter after `prefix`, if more
/// characters follow it.
fn common_prefix<'a>(key: &'a Key, prefix: &str, delimiter: &str) -> Option<&'a str> {
    let text = key.as_str();
    let end = text.get(prefix.len()..)?.find(delimiter)? + prefix.len() + delimiter.len();
    text.get(..end).filter(|common_prefix| common_prefix.len() < text.len())
}

/// Returns the cursor that marks a common prefix as listed. A key that equals the common prefix is
/// an ordinary entry, and it sorts before all keys under that prefix.
fn cursor_after(common_prefix: &str, reverse: bool) -> Result<Key, ServiceError> {
    // The suffix is the last possible character in scan order.
    let suffix = if reverse { '\u{1}' } else { char::MAX };
    Key::new(&format!("{common_prefix}{suffix}")).map_err(|_| ServiceError::unexpected_outcome())
}

/// If `after` marks a listed common prefix, returns the last possible key under that prefix in scan
/// order. Any other cursor is returned unchanged.
fn expand_cursor(after: Key, prefix: &str, delimiter: &str, reverse: bool) -> Key {
    let is_prefix_cursor = common_prefix(&after, prefix, delimiter).is_some_and(|shared_prefix| {
        cursor_after(shared_prefix, reverse).is_ok_and(|prefix_cursor| prefix_cursor == after)
    });

    // A reverse cursor already is the smallest key under its prefix.
    if reverse || !is_prefix_cursor {
        return after;
    }

    // A forward cursor is followed by the longer keys that start with it, so fill it up.
    let padding = std::iter::repeat_n(char::MAX, KEY_CHARS_MAX - after.as_str().chars().count());
    let last_key: String = after.as_str().chars().chain(padding).collect();
    Key::new(&last_key).unwrap_or(after)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_prefix_ends_at_first_delimiter_after_the_prefix() {
        let key = |text: &str| Key::new(text).expect("a key");
        for (text, prefix, expected) in [
            ("a/b/c", "", Some("a/")),
            ("a/b/c", "a/", Some("a/b/")),
            ("a/b", "a/", None),
            ("a/", "", None),
            ("/a", "", Some("/")),
            ("ab/c", "a", Some("ab/")),
        ] {
            assert_eq!(
                common_prefix(&key(text), prefix, "/"),
                expected,
                "{text} with prefix {prefix}"
            );
        }
        for (reverse, from, to) in [(false, "a/zzz\u{10ffff}", "a0"), (true, "a/", "a/a")] {
            let prefix_cursor = cursor_after("a/", reverse).expect("a key");
            assert_eq!(prefix_cursor.as_str().chars().count(), 3, "the cursor should be short");
            let last = expand_cursor(prefix_cursor, "", "/", reverse);
            assert!(last > key(from) && last < key(to), "{last:?}");
        }
        assert_eq!(expand_cursor(key("a/b"), "", "/", false), key("a/b"));
    }
}
