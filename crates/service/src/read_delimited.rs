//! Read a range as folders: keys that go on past the next delimiter are one line of the page.
//!
//! Each folder is passed over by one seek, however many keys it holds. So a page is several reads of the store, and no snapshot.

use std::time::{Duration, Instant};

use kvstore_storage::{Reservation, Reserved};
use kvstore_types::{
    Consistency, Entry, Key, KeyFilter, Projection, RangeQuery, limits::KEY_CHARS_MAX,
};

use crate::{
    Permission, ServiceError, Session, limits::DELIMITED_LISTING_MS_MAX, read_range::read_page,
};

/// Which range, and what separates its folders.
#[derive(Debug, Clone)]
pub struct DelimitedQuery<'a> {
    /// The range; its limit counts entries and folders.
    pub scan: RangeQuery,
    /// The prefix of the range: delimiters in it do not count.
    pub prefix: &'a str,
    /// What ends the name of a folder.
    pub delimiter: &'a str,
    /// Leaves out the entries beside the folders.
    pub prefixes_only: bool,
}

/// A page of entries and folders.
#[derive(Debug)]
pub struct DelimitedPage {
    /// Entries whose keys have no delimiter after the prefix.
    pub entries: Vec<Entry>,
    /// The beginnings that other keys share, up to the delimiter and with it.
    pub prefixes: Vec<String>,
    /// The last key examined, where the range may hold more.
    pub next: Option<Key>,
    /// The page's shares of the budget; to be kept until it is sent.
    pub reservations: Vec<Reservation>,
}

impl Session<'_> {
    /// Reads one page.
    ///
    /// # Errors
    /// No memory is left for the page, or the store failed.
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
        let mut listing = DelimitedPage {
            entries: Vec::new(),
            prefixes: Vec::new(),
            next: None,
            reservations: Vec::new(),
        };
        let (limit, started) = (query.limit, Instant::now());
        // One at first: behind a folder there is likely another. Twice as many where there is none.
        let mut step = 1;
        loop {
            query.after =
                query.after.map(|after| expand_cursor(after, prefix, delimiter, query.reverse));
            let remaining = limit - listing.entries.len() - listing.prefixes.len();
            query.limit = step.min(remaining);
            let Reserved { value: page, reservation } =
                read_page(&*self.store, &query, Consistency::Linearizable).await?;
            listing.reservations.push(reservation);
            step *= 2;
            let mut next = page.next;
            for entry in page.entries {
                match common_prefix(&entry.key, prefix, delimiter) {
                    // The key is the name of a folder alone.
                    None if prefixes_only => {}
                    None => listing.entries.push(entry),
                    Some(folder) => {
                        next = Some(cursor_after(folder, query.reverse)?);
                        listing.prefixes.push(folder.to_owned());
                        step = 1;
                        break;
                    }
                }
            }
            let is_full = listing.entries.len() + listing.prefixes.len() >= limit
                || started.elapsed() > Duration::from_millis(DELIMITED_LISTING_MS_MAX);
            if next.is_none() || is_full {
                listing.next = next;
                return Ok(listing);
            }
            query.after = next;
        }
    }
}

/// The part of a key up to the first delimiter after the prefix, if the key goes on behind it.
fn common_prefix<'a>(key: &'a Key, prefix: &str, delimiter: &str) -> Option<&'a str> {
    let text = key.as_str();
    let end = text.get(prefix.len()..)?.find(delimiter)? + prefix.len() + delimiter.len();
    text.get(..end).filter(|common_prefix| common_prefix.len() < text.len())
}

/// The cursor that stands for a folder that was shown. A key that is the folder's name alone is an entry beside it, and lies before all
/// that the folder holds.
fn cursor_after(common_prefix: &str, reverse: bool) -> Result<Key, ServiceError> {
    Key::new(&format!("{common_prefix}{}", if reverse { '\u{1}' } else { char::MAX }))
        .map_err(|_| ServiceError::unexpected_outcome())
}

/// The last key that the folder of such a cursor could hold, in the direction of the scan; another cursor as it is.
fn expand_cursor(after: Key, prefix: &str, delimiter: &str, reverse: bool) -> Key {
    let is_prefix_cursor = common_prefix(&after, prefix, delimiter)
        .is_some_and(|folder| cursor_after(folder, reverse).is_ok_and(|passed| passed == after));
    if reverse || !is_prefix_cursor {
        return after;
    }
    let rest = std::iter::repeat_n(char::MAX, KEY_CHARS_MAX - after.as_str().chars().count());
    Key::new(&after.as_str().chars().chain(rest).collect::<String>()).unwrap_or(after)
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
            assert_eq!(common_prefix(&key(text), prefix, "/"), expected, "{text} below {prefix}");
        }
        for (reverse, from, to) in [(false, "a/zzz\u{10ffff}", "a0"), (true, "a/", "a/a")] {
            let passed = cursor_after("a/", reverse).expect("a key");
            assert_eq!(passed.as_str().chars().count(), 3, "a cursor is short");
            let last = expand_cursor(passed, "", "/", reverse);
            assert!(last > key(from) && last < key(to), "{last:?}");
        }
        assert_eq!(expand_cursor(key("a/b"), "", "/", false), key("a/b"));
    }
}
