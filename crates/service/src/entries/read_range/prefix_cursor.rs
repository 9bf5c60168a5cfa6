//! The cursor with which a listing skips all keys under a common prefix.
//!
//! In a forward listing, the cursor after the prefix `a/` is `a/` followed by one `char::MAX`,
//! which keeps it short for the client. Before the next read, `expand_cursor` pads it to the
//! maximum key length, so that the read skips every key under `a/`.

use kvstore_structures::ServiceError;
use kvstore_types::{Key, limits::KEY_CHARS_MAX};

/// Returns the part of `key` up to and including the first delimiter after `prefix`, if more
/// characters follow it.
pub(super) fn common_prefix<'a>(key: &'a Key, prefix: &str, delimiter: &str) -> Option<&'a str> {
    let text = key.as_str();
    let end = text.get(prefix.len()..)?.find(delimiter)? + prefix.len() + delimiter.len();
    text.get(..end).filter(|common_prefix| common_prefix.len() < text.len())
}

/// Returns the cursor that marks a common prefix as listed. A key that equals the common prefix is
/// an ordinary entry, and it sorts before all keys under that prefix.
pub(super) fn cursor_after(common_prefix: &str, reverse: bool) -> Result<Key, ServiceError> {
    // The suffix is the last possible character in scan order.
    let suffix = if reverse { '\u{1}' } else { char::MAX };
    Key::new(&format!("{common_prefix}{suffix}")).map_err(|_| ServiceError::unexpected_outcome())
}

/// If `after` marks a listed common prefix, returns the last possible key under that prefix in scan
/// order. Any other cursor is returned unchanged.
pub(super) fn expand_cursor(after: Key, prefix: &str, delimiter: &str, reverse: bool) -> Key {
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
