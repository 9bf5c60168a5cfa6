//! Defines `RangeQuery` and `Page`, which are used to scan keys in order, one page at a time.

use crate::{
    Entry, Key, Projection, Revision,
    limits::{PAGE_ENTRIES_MAX, SCAN_RECORDS_MAX, SEARCH_RECORDS_MAX},
};

/// The smallest valid key.
const MIN_KEY: &str = "\u{1}";

/// A range of keys. Both bounds are optional and inclusive.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyRange {
    start: Option<Key>,
    end: Option<Key>,
    prefix: Option<Box<str>>,
}

/// The error returned when the start of a range is greater than its end.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "start is greater than end; swap them, because start is the lower bound even in a reverse \
     scan"
)]
pub struct RangeError;

impl KeyRange {
    /// Creates the range of keys from `start` to `end`, inclusive, that start with `prefix`. An
    /// argument that is `None` imposes no restriction.
    ///
    /// # Errors
    /// Fails if `start` is greater than `end`.
    pub fn new(
        start: Option<Key>,
        end: Option<Key>,
        prefix: Option<&str>,
    ) -> Result<Self, RangeError> {
        if let (Some(start), Some(end)) = (&start, &end)
            && start > end
        {
            return Err(RangeError);
        }
        Ok(Self { start, end, prefix: prefix.filter(|text| !text.is_empty()).map(Into::into) })
    }

    /// Returns the range of all keys.
    #[must_use]
    pub fn all() -> Self {
        Self::default()
    }

    /// Returns the range of keys that start with `text`.
    #[must_use]
    pub fn prefix(text: &str) -> Self {
        let prefix = if text.is_empty() { None } else { Some(text.into()) };
        Self { prefix, ..Self::default() }
    }

    /// Returns the part of the range that is not greater than `last`, if there is one.
    #[must_use]
    pub fn up_to(&self, last: &Key) -> Option<Self> {
        if last.as_bytes() < self.lower() {
            return None;
        }

        let end = match &self.end {
            Some(end) => end.min(last),
            None => last,
        };
        Some(Self { end: Some(end.clone()), ..self.clone() })
    }

    /// Returns the part of the range that is not less than `first`, if there is one.
    #[must_use]
    pub fn starting_at(&self, first: &Key) -> Option<Self> {
        if let Some(upper) = self.upper()
            && first.as_bytes() >= &*upper
        {
            return None;
        }

        let start = match &self.start {
            Some(start) => start.max(first),
            None => first,
        };
        Some(Self { start: Some(start.clone()), ..self.clone() })
    }

    /// Returns whether the range contains `key`. No range contains the key of the access document,
    /// which is the internal entry that holds the store's tokens.
    #[must_use]
    pub fn contains(&self, key: &Key) -> bool {
        !key.is_of_access_document()
            && self.start.as_ref().is_none_or(|start| key >= start)
            && self.end.as_ref().is_none_or(|end| key <= end)
            && self.prefix.as_ref().is_none_or(|prefix| key.as_str().starts_with(&**prefix))
    }

    /// Returns whether every possible key in the range starts with `prefix`.
    #[must_use]
    pub fn lies_within(&self, prefix: &str) -> bool {
        if prefix.is_empty() {
            return true;
        }
        if self.prefix.as_ref().is_some_and(|range_prefix| range_prefix.starts_with(prefix)) {
            return true;
        }

        // If both bounds have the prefix, so does every string between them.
        has_prefix(self.start.as_ref(), prefix) && has_prefix(self.end.as_ref(), prefix)
    }

    /// Returns the inclusive lower bound, which is the greatest of the start key, the prefix and
    /// the smallest valid key.
    #[must_use]
    pub fn lower_text(&self) -> &str {
        let start = self.start.as_ref().map_or("", Key::as_str);
        let prefix = self.prefix.as_deref().unwrap_or("");
        start.max(prefix).max(MIN_KEY)
    }

    /// Returns the inclusive end key, if there is one.
    #[must_use]
    pub const fn end(&self) -> Option<&Key> {
        self.end.as_ref()
    }

    /// Returns the smallest string that is greater than every string with the range's prefix, if
    /// there is one. This serves backends whose bounds must be valid UTF-8.
    #[must_use]
    pub fn text_after_prefix(&self) -> Option<String> {
        let mut text = self.prefix.as_deref()?.to_owned();
        // Increment the last character. If it is `char::MAX`, drop it and try the previous one.
        while let Some(last) = text.pop() {
            if let Some(incremented) = next_char(last) {
                text.push(incremented);
                return Some(text);
            }
        }
        None
    }

    /// Returns the inclusive lower bound as bytes.
    #[must_use]
    pub fn lower(&self) -> &[u8] {
        self.lower_text().as_bytes()
    }

    /// Returns the exclusive upper bound as bytes, or `None` if the range has no upper bound. It is
    /// the smaller of the successor of `end` and the successor of the prefix.
    #[must_use]
    pub fn upper(&self) -> Option<Vec<u8>> {
        // Appending a zero byte gives the immediate successor of `end`, which is never a key
        // itself.
        let after_end = self.end.as_ref().map(|end| [end.as_bytes(), &[0]].concat());
        let after_prefix = self.prefix.as_ref().and_then(|prefix| successor(prefix.as_bytes()));
        match (after_end, after_prefix) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        }
    }
}

/// Returns the next Unicode scalar value, which skips the surrogate range.
fn next_char(character: char) -> Option<char> {
    if character == '\u{d7ff}' {
        Some('\u{e000}')
    } else {
        char::from_u32(u32::from(character) + 1)
    }
}

fn has_prefix(bound: Option<&Key>, prefix: &str) -> bool {
    bound.is_some_and(|key| key.as_str().starts_with(prefix))
}

/// Returns the smallest byte string that is greater than every string starting with `prefix`, if
/// there is one.
fn successor(prefix: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = prefix.to_vec();
    while let Some(last) = bytes.last_mut() {
        if *last < 0xff {
            *last += 1;
            return Some(bytes);
        }
        bytes.pop();
    }
    None
}

/// A filter that selects keys containing a substring. The comparison is byte for byte.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyFilter {
    text: Box<str>,
    /// The number of leading bytes of each key that are excluded from the search.
    skipped: usize,
}

impl KeyFilter {
    /// Selects keys that contain `text`.
    #[must_use]
    pub fn contains(text: &str) -> Self {
        Self { text: text.into(), skipped: 0 }
    }

    /// Selects keys that contain `text` after `prefix`. All keys in the range must start with
    /// `prefix`.
    #[must_use]
    pub fn contains_behind(prefix: &str, text: &str) -> Self {
        Self { text: text.into(), skipped: prefix.len() }
    }

    /// Returns whether `key` matches the filter.
    #[must_use]
    pub fn matches(&self, key: &str) -> bool {
        key.get(self.skipped..).is_some_and(|rest| rest.contains(&*self.text))
    }
}

/// A request for one page of a range scan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RangeQuery {
    /// The range to scan.
    pub range: KeyRange,
    /// An optional key filter. Keys that do not match still count as examined.
    pub filter: Option<KeyFilter>,
    /// The last key already examined. The page starts strictly after it in the scan direction.
    pub after: Option<Key>,
    /// The maximum number of entries to return, from 1 to [`PAGE_ENTRIES_MAX`].
    pub limit: usize,
    /// Whether to scan in descending key order.
    pub reverse: bool,
    /// Whether entries include their values.
    pub projection: Projection,
}

impl RangeQuery {
    /// Creates a query for the first page of `range`, with the maximum page size.
    #[must_use]
    pub const fn of(range: KeyRange) -> Self {
        Self {
            range,
            filter: None,
            after: None,
            limit: PAGE_ENTRIES_MAX,
            reverse: false,
            projection: Projection::Full,
        }
    }

    /// Returns whether `key` matches the query's filter, or `true` if there is no filter.
    #[must_use]
    pub fn selects(&self, key: &str) -> bool {
        self.filter.as_ref().is_none_or(|filter| filter.matches(key))
    }

    /// Returns the maximum number of records to examine for the page. The limit is higher with a
    /// filter, because skipping a key is cheap.
    #[must_use]
    pub const fn records_max(&self) -> usize {
        if self.filter.is_some() { SEARCH_RECORDS_MAX } else { SCAN_RECORDS_MAX }
    }
}

/// One page of a range scan, read from a consistent snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Page {
    /// The entries, in scan order.
    pub entries: Vec<Entry>,
    /// The last key examined if the range may contain more entries, or `None` if the scan is
    /// complete.
    pub next: Option<Key>,
    /// The page reflects all changes up to this revision.
    pub applied: Revision,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str) -> Key {
        Key::new(text).expect("a valid key")
    }

    #[test]
    fn prefix_successor_is_valid_utf8() {
        for (prefix, after) in [
            ("a", Some("b")),
            ("a\u{d7ff}", Some("a\u{e000}")),
            ("a\u{7f}", Some("a\u{80}")),
            ("a\u{10ffff}\u{10ffff}", Some("b")),
            ("\u{10ffff}", None),
            ("", None),
        ] {
            assert_eq!(
                KeyRange::prefix(prefix).text_after_prefix().as_deref(),
                after,
                "after {prefix:?}"
            );
        }
    }

    #[test]
    fn filter_matches_substrings_literally() {
        let filter = KeyFilter::contains("50%_é");
        assert!(
            filter.matches("at 50%_é") && !filter.matches("at 50xxé") && !filter.matches("50%_e")
        );
        let after_prefix = KeyFilter::contains_behind("a/", "/");
        assert!(
            after_prefix.matches("a/b/c")
                && !after_prefix.matches("a/b")
                && !after_prefix.matches("é"),
            "the prefix must be excluded from the search"
        );
    }

    #[test]
    fn range_is_intersection_of_prefix_and_bounds() {
        let range = KeyRange::new(Some(key("ab")), Some(key("b")), Some("a")).expect("ordered");
        assert_eq!(range.lower(), b"ab");
        assert_eq!(
            range.upper(),
            Some(b"b".to_vec()),
            "the successor of prefix a is less than the successor of end b"
        );
        assert!(
            range.contains(&key("az")) && !range.contains(&key("aa")) && !range.contains(&key("b"))
        );
        assert_eq!(KeyRange::new(Some(key("b")), Some(key("a")), None), Err(RangeError));
        assert!(
            !KeyRange::all().contains(&Key::of_access_document())
                && KeyRange::all().lower() > &[][..]
        );
    }
}
