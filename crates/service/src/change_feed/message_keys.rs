//! The reserved keys under which published messages are stored. `messages.rs` describes them.

pub(crate) const PREFIX: &str = "pubsub:";

pub(super) const RESERVED_SUFFIX: char = '\u{fdd0}';

/// This key has no colon after the prefix, so no version treats it as a message.
pub(super) const SILENCE_MARKER: &str = "pubsub:\u{fdd0}";

/// Returns whether `key` belongs to a message, a long name or the silence marker.
pub(crate) fn is_reserved(key: &str) -> bool {
    key.starts_with(PREFIX) && key.ends_with(RESERVED_SUFFIX)
}
