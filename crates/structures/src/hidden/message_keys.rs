//! The reserved keys under which published messages are stored. `messages.rs` describes them.

pub use kvstore_storage::MESSAGE_PREFIX as PREFIX;
pub(super) use kvstore_storage::MESSAGE_SUFFIX as RESERVED_SUFFIX;

/// This key has no colon after the prefix, so no version treats it as a message.
pub(super) const SILENCE_MARKER: &str = "pubsub:\u{fdd0}";

/// This key has no colon after the prefix either.
pub(super) const LISTING_MARKER_TEXT: &str = "pubsub:listing\u{fdd0}";

/// Returns whether `key` belongs to a message, a long name or a marker.
#[inline]
pub fn is_reserved(key: &str) -> bool {
    key.starts_with(PREFIX) && key.ends_with(RESERVED_SUFFIX)
}

/// The subscribers for which a message is meant. A mark before the number in the message's key
/// records this. Each mark is a valid start of that number, so it does not affect their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    /// Those of `SUBSCRIBE` and `PSUBSCRIBE`.
    Ordinary,
    /// Those of `SSUBSCRIBE`.
    Sharded,
    /// The message has no mark, for example because it was published over HTTP.
    All,
}

impl Audience {
    pub(super) const fn mark(self) -> &'static str {
        match self {
            Self::Ordinary => "0",
            Self::Sharded => "+",
            Self::All => "",
        }
    }

    /// Returns the audience of the message with this key.
    #[must_use]
    pub fn of(key: &str) -> Self {
        split_mark(key).1
    }
}

/// Returns the text before the mark in the key of a message, the mark's meaning, and the rest.
pub(super) fn split_mark(key: &str) -> (&str, Audience, &str) {
    let number_start = key.rfind(':').map_or(0, |colon| colon + 1);
    let (channel, marked) = key.split_at(number_start);

    for audience in [Audience::Ordinary, Audience::Sharded] {
        // The number 0 without a mark is not followed by a digit.
        if let Some(number) = marked.strip_prefix(audience.mark())
            && number.starts_with(|first: char| first.is_ascii_digit())
            && is_reserved(key)
        {
            return (channel, audience, number);
        }
    }
    (channel, Audience::All, marked)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mark_is_recognized_and_keeps_the_number_readable() {
        for audience in [Audience::Ordinary, Audience::Sharded, Audience::All] {
            for number in [0, 1, 10, 9_999] {
                let marked = format!("{}{number}", audience.mark());
                assert_eq!(marked.parse(), Ok(number));

                let key = format!("pubsub:a:b:{marked}{RESERVED_SUFFIX}");
                let rest = format!("{number}{RESERVED_SUFFIX}");
                assert_eq!(split_mark(&key), ("pubsub:a:b:", audience, rest.as_str()));
            }
        }
        assert_eq!(Audience::of("pubsub:a:01"), Audience::All);
    }
}
