//! Finds the arguments of a command that are key names.

use bytes::Bytes;

use crate::{
    handler::{arguments::keyword, command::CommandSpec, properties::KeyPositions},
    protocol::numbers::integer,
};

/// The keys of a command, which are every `step`th of the `count` arguments from `first` on.
struct KeyArguments {
    first: usize,
    count: usize,
    step: usize,
}

/// The `count` that includes all remaining arguments.
const ALL: usize = usize::MAX;

impl CommandSpec {
    /// Returns the maximum number of keys in a call with this number of arguments, including the
    /// command name.
    pub(crate) const fn keys_max(&self, arguments: usize) -> usize {
        match self.keys {
            KeyPositions::None | KeyPositions::First | KeyPositions::Second => 1,
            KeyPositions::FirstTwo | KeyPositions::GeoRadius | KeyPositions::FirstAndSortStore => 2,
            KeyPositions::Pairs => arguments / 2,
            _ => arguments,
        }
    }

    #[inline(always)]
    pub(crate) fn key_names<'a>(
        &self,
        arguments: &'a [Bytes],
    ) -> impl Iterator<Item = &'a Bytes> + use<'a> {
        let has_destination = self.keys == KeyPositions::FirstAndCounted;
        let destination = if has_destination { arguments.first() } else { None };

        // A call may have fewer arguments than it declares, which its handler reports.
        let KeyArguments { first, count, step } = KeyArguments::of(self.keys, arguments);
        let names = arguments.get(first..).unwrap_or_default();
        let names = names.get(..count).unwrap_or(names);
        destination.into_iter().chain(names.iter().step_by(step))
    }
}

impl KeyArguments {
    /// The result excludes the destination of `FirstAndCounted`.
    #[inline(always)]
    fn of(positions: KeyPositions, arguments: &[Bytes]) -> Self {
        match positions {
            KeyPositions::None => Self { first: 0, count: 0, step: 1 },
            KeyPositions::First => Self { first: 0, count: 1, step: 1 },
            KeyPositions::Second => Self { first: 1, count: 1, step: 1 },
            KeyPositions::FirstAndSortStore => match position_of_sort_destination(arguments) {
                // One step leads from the source to the destination.
                Some(position) => Self { first: 0, count: position + 1, step: position },
                None => Self { first: 0, count: 1, step: 1 },
            },
            KeyPositions::FirstTwo => Self { first: 0, count: 2, step: 1 },
            KeyPositions::GeoRadius => match position_of_geo_destination(arguments) {
                Some(index) => Self { first: 0, count: index + 1, step: index },
                None => Self { first: 0, count: 1, step: 1 },
            },
            KeyPositions::All => Self { first: 0, count: ALL, step: 1 },
            KeyPositions::AllButFirst => Self { first: 1, count: ALL, step: 1 },
            KeyPositions::AllButLast => {
                Self { first: 0, count: arguments.len().saturating_sub(1), step: 1 }
            }
            KeyPositions::Pairs => Self { first: 0, count: ALL, step: 2 },
            KeyPositions::CountedFirst => {
                Self { first: 1, count: key_count_at(arguments, 0), step: 1 }
            }
            KeyPositions::Counted | KeyPositions::FirstAndCounted => {
                Self { first: 2, count: key_count_at(arguments, 1), step: 1 }
            }
            KeyPositions::Streams | KeyPositions::GroupStreams => {
                // The keyword is followed by the keys, and then by an equal number of IDs.
                let first = position_of_streams(arguments) + 1;
                Self { first, count: arguments.len().saturating_sub(first) / 2, step: 1 }
            }
        }
    }
}

/// Returns the index of the key that `GEORADIUS` or `GEORADIUSBYMEMBER` writes.
fn position_of_geo_destination(arguments: &[Bytes]) -> Option<usize> {
    /// The options of `GEORADIUSBYMEMBER` start here, and `GEORADIUS` has its unit here.
    const FIRST_OPTION: usize = 4;

    let mut destination = None;
    let mut words = arguments.iter().enumerate().skip(FIRST_OPTION);
    while let Some((_, word)) = words.next() {
        let is_store =
            word.eq_ignore_ascii_case(b"store") || word.eq_ignore_ascii_case(b"storedist");
        if is_store && let Some((index, _)) = words.next() {
            destination = Some(index);
        }
    }
    destination
}

/// Returns the index of the key after the last `STORE` option of `SORT`.
fn position_of_sort_destination(arguments: &[Bytes]) -> Option<usize> {
    let mut destination = None;

    // The values of options are skipped, because a pattern or a key can be named "store".
    let mut index = 1;
    while let Some([option, _, ..]) = arguments.get(index..) {
        let value_count = match keyword(option).as_str() {
            "store" => {
                destination = Some(index + 1);
                1
            }
            "by" | "get" => 1,
            "limit" => 2,
            _ => 0,
        };
        index += 1 + value_count;
    }
    destination
}

/// Returns the number of keys that an argument declares, or 0 if it is missing or invalid.
fn key_count_at(arguments: &[Bytes], index: usize) -> usize {
    let count = arguments.get(index).and_then(|count| integer(count));
    count.and_then(|count| usize::try_from(count).ok()).unwrap_or(0)
}

/// Returns the index of the `STREAMS` keyword, or an index past the end if there is none.
fn position_of_streams(arguments: &[Bytes]) -> usize {
    /// The length of `GROUP group consumer`.
    const GROUP_WORDS: usize = 3;

    let mut index = 0;
    while let Some(word) = arguments.get(index)
        && !word.eq_ignore_ascii_case(b"streams")
    {
        // A consumer group or a consumer can be named "streams".
        index += if word.eq_ignore_ascii_case(b"group") { GROUP_WORDS } else { 1 };
    }
    index
}
