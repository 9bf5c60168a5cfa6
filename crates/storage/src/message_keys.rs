//! The reserved keys under which the service writes published messages, as far as the backends need
//! to know them. `hidden/messages.rs` in `kvstore-structures` describes them.

pub const MESSAGE_PREFIX: &str = "pubsub:";
pub const MESSAGE_SUFFIX: char = '\u{fdd0}';

/// Returns whether `key` belongs to a message, which only readers of the change feed use. The other
/// keys with the same prefix and suffix have no second colon.
#[inline]
#[must_use]
pub fn is_message_key(key: &str) -> bool {
    let name = key.strip_prefix(MESSAGE_PREFIX).and_then(|rest| rest.strip_suffix(MESSAGE_SUFFIX));
    name.is_some_and(|name| name.contains(':'))
}
