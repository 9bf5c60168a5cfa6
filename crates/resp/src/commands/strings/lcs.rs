//! Implements `LCS`, which finds the longest common subsequence of two strings.

use bytes::Bytes;
use kvstore_types::Projection;

use crate::{
    commands::value_types::type_name,
    data::subsequence::{CommonSubstring, common_substrings, table_bytes},
    error::{CommandError, SYNTAX},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
    },
    limits::{INLINE_LCS_BYTES_MAX, LCS_PREFIX_PAIRS_MAX},
    protocol::reply::Reply,
};

pub(crate) fn lcs(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([first, second], options) = split(arguments)?;
    let first = read_operand(context, first)?;
    let second = read_operand(context, second)?;
    let options = LcsOptions::parse(options)?;

    let substrings = find_substrings(context, &first, &second)?;
    let length = substrings.iter().map(|substring| substring.length).sum();

    let reply = if options.idx {
        let long_substrings =
            substrings.into_iter().filter(|substring| substring.length >= options.min_match_len);
        let matches =
            long_substrings.map(|substring| substring_reply(substring, &options)).collect();
        Reply::map([("matches", Reply::Array(matches)), ("len", Reply::count(length))])
    } else if options.len {
        Reply::count(length)
    } else {
        let bytes_of = |substring: &CommonSubstring| {
            first.iter().skip(substring.first_start).take(substring.length)
        };
        Reply::bulk(Vec::from_iter(substrings.iter().rev().flat_map(bytes_of).copied()))
    };

    context.charge(reply.memory_bytes())?;
    Ok(reply)
}

/// Reads a string. A missing key counts as an empty one.
fn read_operand(context: &mut CommandContext<'_>, name: &[u8]) -> Result<Bytes, CommandError> {
    let key = context.key(name)?;
    match context.view.get_live(&key, Projection::Full)? {
        None => Ok(Bytes::new()),
        Some(value) if type_name(&value) == "string" => Ok(value.bytes),
        Some(_) => Err(CommandError::text("ERR The specified keys must contain string values")),
    }
}

/// Compares the strings within the limits on time and memory.
fn find_substrings(
    context: &mut CommandContext<'_>,
    first: &[u8],
    second: &[u8],
) -> Result<Vec<CommonSubstring>, CommandError> {
    let prefix_pairs = (first.len() + 1).saturating_mul(second.len() + 1);
    if prefix_pairs > LCS_PREFIX_PAIRS_MAX {
        let text = "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len";
        return Err(CommandError::over_limit("LCS size", text.to_owned()));
    }

    // The time depends on the table's size, and on a walk back through the strings.
    let bytes = table_bytes(first.len(), second.len());
    if bytes + second.len() <= INLINE_LCS_BYTES_MAX {
        return Ok(common_substrings(first, second));
    }

    context.view.require_thread()?;
    let _reservation = context.view.reserve(bytes)?;
    let substrings = common_substrings(first, second);

    context.check_deadline()?;
    Ok(substrings)
}

/// Returns the first and last index of a substring in each string.
fn substring_reply(substring: CommonSubstring, options: &LcsOptions) -> Reply {
    let indexes_from = |start: usize| {
        Reply::Array(vec![Reply::count(start), Reply::count(start + substring.length - 1)])
    };

    let mut fields =
        vec![indexes_from(substring.first_start), indexes_from(substring.second_start)];
    if options.with_match_len {
        fields.push(Reply::count(substring.length));
    }
    Reply::Array(fields)
}

/// The options of `LCS`, named as in Redis.
#[derive(Default)]
struct LcsOptions {
    /// Reply with the length instead of the subsequence.
    len: bool,
    /// Reply with the substrings and the length.
    idx: bool,
    /// Omit shorter substrings from the reply to `IDX`.
    min_match_len: usize,
    /// Add its length to each substring.
    with_match_len: bool,
}

impl LcsOptions {
    fn parse(arguments: &[Bytes]) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut arguments = arguments.iter();
        while let Some(option) = arguments.next() {
            match keyword(option).as_str() {
                "len" => options.len = true,
                "idx" => options.idx = true,
                "withmatchlen" => options.with_match_len = true,
                "minmatchlen" => {
                    let length = parse_integer(arguments.next().ok_or(SYNTAX)?)?;
                    // A negative minimum omits nothing.
                    options.min_match_len = usize::try_from(length).unwrap_or(0);
                }
                _ => return Err(SYNTAX),
            }
        }

        if options.len && options.idx {
            return Err(CommandError::text(
                "ERR If you want both the length and indexes, please just use IDX.",
            ));
        }
        Ok(options)
    }
}
