//! `RangeQuery` and `Page`: reading keys in order, a page at a time.

use crate::{
    Entry, Key, Projection, Revision,
    limits::{PAGE_ENTRIES_MAX, SCAN_RECORDS_MAX, SEARCH_RECORDS_MAX},
};

/// The first text that can be a key.
const MIN_KEY: &str = "\u{1}";

/// A range of keys, both ends inclusive where they are set.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyRange {
    start: Option<Key>,
    end: Option<Key>,
    prefix: Option<Box<str>>,
}

/// The ends of a range are the wrong way round.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "start is greater than end: swap them; a range runs from start to end, also where it is read backwards"
)]
pub struct RangeError;

impl KeyRange {
    /// All keys at or after `start`, at or before `end`, that begin with `prefix`; an absent part does not restrict.
    ///
    /// # Errors
    /// `start` is greater than `end`.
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

    /// The whole key space.
    #[must_use]
    pub fn all() -> Self {
        Self::default()
    }

    /// The keys that begin with this text.
    #[must_use]
    pub fn prefix(text: &str) -> Self {
        Self {
            prefix: Some(text).filter(|text| !text.is_empty()).map(Into::into),
            ..Self::default()
        }
    }

    /// Whether the range holds this key.
    #[must_use]
    pub fn contains(&self, key: &Key) -> bool {
        !key.is_of_access_document()
            && self.start.as_ref().is_none_or(|start| key >= start)
            && self.end.as_ref().is_none_or(|end| key <= end)
            && self.prefix.as_ref().is_none_or(|prefix| key.as_str().starts_with(&**prefix))
    }

    /// Whether all keys that the range could hold begin with this text.
    #[must_use]
    pub fn lies_within(&self, prefix: &str) -> bool {
        let has_prefix = |text: Option<&str>| text.is_some_and(|text| text.starts_with(prefix));
        // Between two texts with the same beginning there is none without it.
        prefix.is_empty()
            || has_prefix(self.prefix.as_deref())
            || (has_prefix(self.start.as_ref().map(Key::as_str))
                && has_prefix(self.end.as_ref().map(Key::as_str)))
    }

    /// The greatest text that no key of the range lies before: the greater of start and prefix, or the first of all keys.
    #[must_use]
    pub fn lower_text(&self) -> &str {
        let start = self.start.as_ref().map_or("", Key::as_str);
        start.max(self.prefix.as_deref().unwrap_or_default()).max(MIN_KEY)
    }

    /// The end, inclusive, where there is one.
    #[must_use]
    pub const fn end(&self) -> Option<&Key> {
        self.end.as_ref()
    }

    /// The first text after all those that begin with the prefix, where there is one: for stores whose bounds are texts.
    #[must_use]
    pub fn text_after_prefix(&self) -> Option<String> {
        let mut text = self.prefix.as_deref()?.to_owned();
        while let Some(last) = text.pop() {
            // The order of texts is that of their scalar values, between which the surrogates leave a gap.
            let next = if last == '\u{d7ff}' {
                Some('\u{e000}')
            } else {
                char::from_u32(u32::from(last) + 1)
            };
            if let Some(next) = next {
                text.push(next);
                return Some(text);
            }
        }
        None
    }

    /// The same in bytes.
    #[must_use]
    pub fn lower(&self) -> &[u8] {
        self.lower_text().as_bytes()
    }

    /// The upper bound in bytes, exclusive: the lesser of what follows `end` and what follows the prefix. `None` where there is none.
    #[must_use]
    pub fn upper(&self) -> Option<Vec<u8>> {
        // No key holds a zero byte, so the end with one more byte is the first text after the end.
        let after_end = self.end.as_ref().map(|end| [end.as_bytes(), &[0]].concat());
        let after_prefix = self.prefix.as_ref().and_then(|prefix| successor(prefix.as_bytes()));
        match (after_end, after_prefix) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        }
    }
}

/// The first byte string after all those that begin with `prefix`, if there is one.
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

/// A filter for keys: a text that they contain, compared byte for byte.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyFilter {
    text: Box<str>,
    /// Bytes at the beginning of each key in which the text does not count.
    skipped: usize,
}

impl KeyFilter {
    /// Keys that contain this text.
    #[must_use]
    pub fn contains(text: &str) -> Self {
        Self { text: text.into(), skipped: 0 }
    }

    /// Keys that contain this text behind a prefix, which all keys of the range have.
    #[must_use]
    pub fn contains_behind(prefix: &str, text: &str) -> Self {
        Self { text: text.into(), skipped: prefix.len() }
    }

    /// Whether a key passes.
    #[must_use]
    pub fn matches(&self, key: &str) -> bool {
        key.get(self.skipped..).is_some_and(|rest| rest.contains(&*self.text))
    }
}

/// A request for one page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RangeQuery {
    /// Which keys.
    pub range: KeyRange,
    /// Which of these keys; the others count as examined.
    pub filter: Option<KeyFilter>,
    /// The last key already examined; the page starts strictly after it, in the direction of the scan.
    pub after: Option<Key>,
    /// At most this many entries, from 1 to [`PAGE_ENTRIES_MAX`].
    pub limit: usize,
    /// From the greatest key down.
    pub reverse: bool,
    /// Header and value, or the header alone.
    pub projection: Projection,
}

impl RangeQuery {
    /// The first page of a range, as large as a page can be.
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

    /// Whether the page shows entries of this key.
    #[must_use]
    pub fn selects(&self, key: &str) -> bool {
        self.filter.as_ref().is_none_or(|filter| filter.matches(key))
    }

    /// Records that the page may examine. A key that a filter leaves out costs little.
    #[must_use]
    pub const fn records_max(&self) -> usize {
        if self.filter.is_some() { SEARCH_RECORDS_MAX } else { SCAN_RECORDS_MAX }
    }
}

/// One page: a consistent snapshot of a part of the range.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Page {
    /// The entries, in the order of the scan.
    pub entries: Vec<Entry>,
    /// The last key examined, where the range may hold more; `None` at its end.
    pub next: Option<Key>,
    /// The revision up to which the page shows all changes.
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
            "a prefix does not count"
        );
    }

    #[test]
    fn range_is_intersection_of_prefix_and_bounds() {
        let range = KeyRange::new(Some(key("ab")), Some(key("b")), Some("a")).expect("ordered");
        assert_eq!(range.lower(), b"ab");
        assert_eq!(
            range.upper(),
            Some(b"b".to_vec()),
            "what follows prefix a is less than what follows end b"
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
