//! Lists a range with a delimiter. Keys that continue after the next delimiter are grouped into one
//! common prefix, like files in a directory.
//!
//! Each common prefix is skipped with a single seek, regardless of how many keys it covers. A page
//! therefore takes several store reads and is not a consistent snapshot.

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
}

impl Session<'_> {
    /// Reads one page of a listing with a delimiter.
    ///
    /// # Errors
    /// Fails if the memory budget is exhausted or the store fails.
    pub async fn read_delimited(
        &self,
        query: DelimitedQuery<'_>,
    ) -> Result<DelimitedPage, ServiceError> {
        let DelimitedQuery { scan: mut query, prefix, delimiter, prefixes_only } = query;
        self.caller.check_range(Permission::Read, &query.range)?;
        if prefixes_only {
            query.filter = Some(KeyFilter::contains_behind(prefix, delimiter));
            query.projection = Projection::Header;
        }

        let mut listing = DelimitedPage::default();
        let limit = query.limit;
        let started = Instant::now();

        // Read only one key at first, because a common prefix is often followed by another, and any
        // keys read after a common prefix are discarded. The number of keys doubles after each read
        // that finds no common prefix.
        let mut step = 1;
        let next = loop {
            query.after =
                query.after.map(|after| expand_cursor(after, prefix, delimiter, query.reverse));
            let remaining = limit - listing.result_count();
            query.limit = step.min(remaining);
            let ReservedRead { value: page, reservation } =
                read_page(&*self.store, &query, Consistency::Linearizable).await?;
            listing.reservations.push(reservation);

            step *= 2;
            let mut next = page.next;
            for entry in page.entries {
                match common_prefix(&entry.key, prefix, delimiter) {
                    // The key ends with the delimiter, so it is an entry and not a common prefix.
                    None if prefixes_only => {}
                    None => listing.entries.push(entry),
                    Some(shared_prefix) => {
                        next = Some(cursor_after(shared_prefix, query.reverse)?);
                        listing.prefixes.push(shared_prefix.to_owned());
                        step = 1;
                        break;
                    }
                }
            }

            let is_full =
                listing.result_count() >= limit || started.elapsed() > self.limits().time.scan;
            if next.is_none() || is_full {
                break next;
            }
            query.after = next;
        };

        self.finish_listing(listing, next, &query).await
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
        let last =
            self.assemble_documents(&mut listing.entries, query.projection, consistency).await?;

        if let Some(last) = &last {
            listing.prefixes.retain(|prefix| (prefix.as_str() < last.as_str()) != query.reverse);
        }
        listing.next = last.or(next);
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
    let suffix = if reverse { '\u{1}' } else { char::MAX };
    Key::new(&format!("{common_prefix}{suffix}")).map_err(|_| ServiceError::unexpected_outcome())
}

/// If `after` marks a listed common prefix, returns the last possible key under that prefix in scan
/// order. Any other cursor is returned unchanged.
fn expand_cursor(after: Key, prefix: &str, delimiter: &str, reverse: bool) -> Key {
    let is_prefix_cursor = common_prefix(&after, prefix, delimiter).is_some_and(|shared_prefix| {
        cursor_after(shared_prefix, reverse).is_ok_and(|prefix_cursor| prefix_cursor == after)
    });
    if reverse || !is_prefix_cursor {
        return after;
    }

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
