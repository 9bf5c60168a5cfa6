//! Converts a range query to the bounds of a statement.

use std::{borrow::Cow, sync::LazyLock};

use kvstore_types::{Key, RangeQuery, limits::KEY_CHARS_MAX};

/// A string that is greater than every key.
static AFTER_ALL_KEYS: LazyLock<String> = LazyLock::new(|| "\u{10ffff}".repeat(KEY_CHARS_MAX + 1));

/// The inclusive lower bound and exclusive upper bound of a scan. They are strings and not bytes,
/// because the database only accepts valid text.
pub(super) struct ScanBounds<'a> {
    pub(super) from: Cow<'a, str>,
    pub(super) below: Cow<'a, str>,
}

/// Returns the smallest string that is greater than `key`. U+0001 is the smallest character that
/// the database can store.
fn successor(key: &Key) -> String {
    // Use `as_str`, because `Display` escapes some characters.
    format!("{}\u{1}", key.as_str())
}

impl<'a> ScanBounds<'a> {
    pub(super) fn new(scan: &'a RangeQuery) -> Self {
        // The range can be limited by an inclusive end key and by a prefix. The tighter limit
        // applies.
        let after_end = scan.range.end().map(successor);
        let after_prefix = scan.range.text_after_prefix();
        let below = [after_end, after_prefix].into_iter().flatten().min();

        let mut bounds = Self {
            from: scan.range.lower_text().into(),
            below: below.map_or(Cow::Borrowed(AFTER_ALL_KEYS.as_str()), Cow::Owned),
        };
        bounds.advance_past(scan.after.as_ref(), scan.reverse);
        bounds
    }

    /// Narrows the bounds to the keys after `key` in the scan direction, if a key is given.
    pub(super) fn advance_past(&mut self, key: Option<&Key>, reverse: bool) {
        let Some(key) = key else { return };

        if reverse {
            if key.as_str() < &*self.below {
                self.below = key.as_str().to_owned().into();
            }
        } else if key.as_str() >= &*self.from {
            self.from = successor(key).into();
        }
    }
}
