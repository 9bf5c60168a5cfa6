//! Implements `LCS`, which finds the longest common subsequence of two strings. A *run* is a part
//! of that subsequence that is contiguous in both strings.

use bytes::Bytes;
use kvstore_types::Projection;

use crate::{
    commands::value_types::type_name,
    data::subsequence::{CommonRun, common_runs, table_bytes},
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

    let runs = find_runs(context, &first, &second)?;
    let length = runs.iter().map(|run| run.length).sum();

    let reply = if options.idx {
        let long_runs = runs.into_iter().filter(|run| run.length >= options.min_match_len);
        let matches = long_runs.map(|run| run_reply(run, &options)).collect();
        Reply::map([("matches", Reply::Array(matches)), ("len", Reply::count(length))])
    } else if options.len {
        Reply::count(length)
    } else {
        let bytes_of = |run: &CommonRun| first.iter().skip(run.first_start).take(run.length);
        Reply::bulk(Vec::from_iter(runs.iter().rev().flat_map(bytes_of).copied()))
    };

    context.charge(reply.memory_bytes())?;
    Ok(reply)
}

/// Reads a string. A missing key counts as an empty one.
fn read_operand(context: &mut CommandContext<'_>, name: &[u8]) -> Result<Bytes, CommandError> {
    let key = context.key(name)?;
    match context.view.get(&key, Projection::Full)? {
        None => Ok(Bytes::new()),
        Some(value) if type_name(&value) == "string" => Ok(value.bytes),
        Some(_) => Err(CommandError::text("ERR The specified keys must contain string values")),
    }
}

/// Compares the strings within the limits on time and memory.
fn find_runs(
    context: &mut CommandContext<'_>,
    first: &[u8],
    second: &[u8],
) -> Result<Vec<CommonRun>, CommandError> {
    let prefix_pairs = (first.len() + 1).saturating_mul(second.len() + 1);
    if prefix_pairs > LCS_PREFIX_PAIRS_MAX {
        let text = "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len";
        return Err(CommandError::over_limit("LCS size", text.to_owned()));
    }

    // The time depends on the table's size, and on a walk back through the strings.
    let bytes = table_bytes(first.len(), second.len());
    if bytes + second.len() <= INLINE_LCS_BYTES_MAX {
        return Ok(common_runs(first, second));
    }

    context.view.require_thread()?;
    let _reservation = context.view.reserve(bytes)?;
    let runs = common_runs(first, second);

    context.check_deadline()?;
    Ok(runs)
}

/// Returns the first and last index of a run in each string.
fn run_reply(run: CommonRun, options: &LcsOptions) -> Reply {
    let indexes_from = |start: usize| {
        Reply::Array(vec![Reply::count(start), Reply::count(start + run.length - 1)])
    };

    let mut fields = vec![indexes_from(run.first_start), indexes_from(run.second_start)];
    if options.with_match_len {
        fields.push(Reply::count(run.length));
    }
    Reply::Array(fields)
}

/// The options of `LCS`, named as in Redis.
#[derive(Default)]
struct LcsOptions {
    /// Reply with the length instead of the subsequence.
    len: bool,
    /// Reply with the runs and the length.
    idx: bool,
    /// Omit shorter runs from the reply to `IDX`.
    min_match_len: usize,
    /// Add its length to each run.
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
