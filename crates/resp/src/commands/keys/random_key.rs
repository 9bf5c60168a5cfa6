//! Implements `RANDOMKEY` without listing the whole database.
//!
//! The command reads a *sample*, which has the first keys of a span of names. If the span has more
//! keys, it is split halfway between its last name and that of the sample. The command then
//! continues in one of the halves, with a chance that is proportional to the size of its sample.
//! Every key can be chosen, but as in Redis, not all keys are equally likely.

use bytes::Bytes;
use kvstore_service::Permission;
use kvstore_types::{CollectionKind, Key, Projection, RangeQuery};

use super::pages::{PageRead, visit_page};
use crate::{
    data::listing::{KeyListing, last_key_with_prefix},
    error::CommandError,
    handler::command::{CommandContext, CommandResult},
    limits::RANDOM_KEY_SAMPLE_KEYS,
    protocol::reply::Reply,
};

/// The first keys of a span.
struct Sample {
    /// The keys in ascending order.
    keys: Vec<Key>,
    /// The inclusive end of the span, unless it is that of the database.
    until: Option<Key>,
    /// Whether the span has no other keys.
    is_complete: bool,
}

pub(crate) fn randomkey(context: &mut CommandContext<'_>, _: &[Bytes]) -> CommandResult {
    if context.state.operation.is_compound() {
        context.view.isolate_listings()?;
    }

    let mut sample = Sample::read(context, None, None)?;
    while !sample.is_complete {
        sample = sample.choose_half(context)?;
    }
    if sample.keys.is_empty() {
        return Ok(Reply::Null);
    }

    let key = sample.keys.swap_remove(rand::random_range(0..sample.keys.len()));
    let original = context.view.original_names(std::slice::from_ref(&key))?.pop().flatten();
    Ok(original.map_or_else(|| Reply::bulk(context.client.database.name(&key)), Reply::Bulk))
}

impl Sample {
    fn read(
        context: &mut CommandContext<'_>,
        after: Option<Key>,
        until: Option<Key>,
    ) -> Result<Self, CommandError> {
        let mut listing = listing_after(context, after)?;
        let mut keys = Vec::new();
        let mut is_complete = false;

        while !is_complete && keys.len() < RANDOM_KEY_SAMPLE_KEYS {
            let mut hashes = Vec::new();
            let read =
                visit_page(context, &mut listing, RANDOM_KEY_SAMPLE_KEYS, |key, content| {
                    if until.as_ref().is_some_and(|until| key > until) {
                        is_complete = true;
                        return Ok(());
                    }

                    keys.push(key.clone());
                    if CollectionKind::of(content.media_type.as_ref()) == Some(CollectionKind::Hash)
                    {
                        hashes.push(key.clone());
                    }
                    Ok(())
                })?;
            is_complete |= read == PageRead::NoMorePages;

            let expired = context.view.expired_among_listed(&hashes)?;
            keys.retain(|key| !expired.contains(key));
        }

        // The keys that this transaction has written are listed after the others.
        keys.sort_unstable();
        Ok(Self { keys, until, is_complete })
    }

    /// Splits the span, and returns the sample of one half. That of the first half is already known.
    fn choose_half(self, context: &mut CommandContext<'_>) -> Result<Self, CommandError> {
        let Some(last_sampled) = self.keys.last() else {
            return Ok(Self { is_complete: true, ..self });
        };
        let last_stored = last_stored_key(context, self.until.as_ref())?;
        let middle = last_stored.and_then(|last| key_between(last_sampled, &last));
        let middle = middle.unwrap_or_else(|| last_sampled.clone());

        let second = Self::read(context, Some(middle.clone()), self.until.clone())?;
        if rand::random_range(0..self.keys.len() + second.keys.len()) >= self.keys.len() {
            return Ok(second);
        }

        let is_complete = middle == *last_sampled;
        Ok(Self { keys: self.keys, until: Some(middle), is_complete })
    }
}

fn listing_after(
    context: &CommandContext<'_>,
    after: Option<Key>,
) -> Result<KeyListing, CommandError> {
    KeyListing::new(context.view.caller(), Permission::Read, context.client.database, "", after)
}

/// Returns the greatest stored key up to `until` that the caller may read. It only guides the split,
/// so it may belong to another database.
fn last_stored_key(
    context: &mut CommandContext<'_>,
    until: Option<&Key>,
) -> Result<Option<Key>, CommandError> {
    for range in listing_after(context, None)?.ranges_in_reverse() {
        let range = match until {
            Some(until) => range.up_to(until),
            None => Some(range),
        };
        let Some(range) = range else { continue };
        context.check_deadline()?;

        let projection = Projection::Header;
        let query = RangeQuery { limit: 1, reverse: true, projection, ..RangeQuery::of(range) };
        let mut listed = None;
        let examined = context.view.list(&query, |key, _| {
            listed = listed.take().max(Some(key.clone()));
        })?;

        if let Some(last) = listed.max(examined) {
            return Ok(Some(last));
        }
    }
    Ok(None)
}

/// Returns a key from `low` on and before `high`, about halfway between them, if there is one.
fn key_between(low: &Key, high: &Key) -> Option<Key> {
    let mut prefix = String::new();
    for (low_char, high_char) in low.as_str().chars().zip(high.as_str().chars()) {
        if low_char > high_char {
            return None;
        }
        if low_char < high_char {
            let middle = char::from_u32(u32::midpoint(low_char.into(), high_char.into()));
            prefix.push(middle.unwrap_or(low_char));
            return last_key_with_prefix(&prefix);
        }
        prefix.push(low_char);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_between_two_keys_excludes_only_the_higher_one() {
        let names =
            ["a", "a:1", "a:2", "a:9z", "ab", "b", "é", "\u{d7ff}", "\u{e000}", "\u{10ffff}"];
        let keys = names.map(|name| Key::new(name).unwrap());

        for low in &keys {
            for high in &keys {
                match key_between(low, high) {
                    Some(middle) => assert!(*low <= middle && middle < *high, "{low:?} {high:?}"),
                    None => assert!(low >= high || high.as_str().starts_with(low.as_str())),
                }
            }
        }
    }
}
