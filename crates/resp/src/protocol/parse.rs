//! An incremental parser for requests, which are arrays of bulk strings or inline commands. It
//! resumes where the previous input ended, and it does not interpret the commands. kvstore has its
//! own parser so that it can resume inside an incomplete value and enforce size limits.

use std::ops::Range;

use smallvec::SmallVec;

use crate::{
    limits::LINE_BYTES_MAX,
    protocol::{inline_words::split_words, numbers::integer},
};

/// The maximum size of a length line. A length has a sign and at most 19 digits.
const LENGTH_LINE_BYTES_MAX: usize = 24;

/// The size limits of one command.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CommandLimits {
    pub(crate) arguments: usize,
    pub(crate) bytes: usize,
}

/// Invalid input after which the connection must be closed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ProtocolError {
    /// Contains the error message, which follows the wording of Redis.
    Malformed(String),
    /// The command has too many arguments.
    TooManyArguments(String),
    /// The command has too many bytes.
    TooLarge(String),
    /// An HTTP request. It gets no reply, because a malicious web page can make a browser send one.
    Http,
}

pub(crate) type ArgumentRanges = SmallVec<Range<usize>, 12>;
/// `Ok(None)` means that more input is needed.
type ParseResult<T> = Result<Option<T>, ProtocolError>;

/// The parser state of one connection.
#[derive(Debug, Default)]
pub(crate) struct RespParser {
    incomplete: Option<Box<PartialArray>>,
}

/// A partially received array. Its offsets are relative to its first byte.
#[derive(Debug)]
struct PartialArray {
    arguments: ArgumentRanges,
    next: ArrayPosition,
}

/// The point at which the parsing of an array continues.
#[derive(Debug)]
struct ArrayPosition {
    /// The offset of the next argument.
    offset: usize,
    missing_arguments: usize,
}

impl RespParser {
    /// Parses the command at `start`, appends its argument ranges to `arguments` and returns its
    /// end offset. Returns `None` if the command is incomplete. An empty command has no arguments.
    /// An inline command is unquoted in place.
    pub(crate) fn next(
        &mut self,
        input: &mut [u8],
        start: usize,
        limits: CommandLimits,
        arguments: &mut ArgumentRanges,
    ) -> ParseResult<usize> {
        let command = input.get_mut(start..).unwrap_or_default();
        let before = arguments.len();
        let length = match command.first() {
            None => Ok(None),
            Some(b'*') => self.array(command, limits, arguments),
            Some(_) => inline(command, limits, arguments),
        };
        let Ok(Some(length)) = length else {
            arguments.truncate(before);
            return length;
        };

        // The new ranges are relative to the command's first byte.
        let (_, new_arguments) = arguments.split_at_mut(before);
        for argument in new_arguments {
            *argument = start + argument.start..start + argument.end;
        }
        Ok(Some(start + length))
    }

    fn array(
        &mut self,
        input: &[u8],
        limits: CommandLimits,
        arguments: &mut ArgumentRanges,
    ) -> ParseResult<usize> {
        if let Some(mut incomplete) = self.incomplete.take() {
            let end =
                parse_bulk_strings(input, &mut incomplete.next, limits, &mut incomplete.arguments)?;
            match end {
                Some(_) => arguments.append(&mut incomplete.arguments),
                None => self.incomplete = Some(incomplete),
            }
            return Ok(end);
        }

        let Some((count, offset)) = length(input, b"*".len(), "invalid multibulk length")? else {
            return Ok(None);
        };
        // A negative length counts as an empty array.
        let count = usize::try_from(count).unwrap_or(0);
        if count > limits.arguments {
            return Err(ProtocolError::TooManyArguments(format!(
                "ERR Protocol error: invalid multibulk length; the limit is {} arguments per command",
                limits.arguments
            )));
        }

        let before = arguments.len();
        let mut next = ArrayPosition { offset, missing_arguments: count };
        let end = parse_bulk_strings(input, &mut next, limits, arguments)?;
        if end.is_none() {
            let arguments = arguments.drain(before..).collect();
            self.incomplete = Some(Box::new(PartialArray { arguments, next }));
        }
        Ok(end)
    }
}

/// Parses the remaining arguments of an array, as far as they have been received, and appends them
/// to `arguments`. Returns the end offset once all of them have been parsed.
#[inline(always)]
fn parse_bulk_strings(
    input: &[u8],
    next: &mut ArrayPosition,
    limits: CommandLimits,
    arguments: &mut ArgumentRanges,
) -> ParseResult<usize> {
    while next.missing_arguments > 0 {
        let Some(argument) = bulk(input, next.offset, limits)? else { return Ok(None) };
        next.offset = argument.end + b"\r\n".len();
        next.missing_arguments -= 1;
        arguments.push(argument);
    }
    Ok(Some(next.offset))
}

#[cold]
fn malformed(text: &str) -> ProtocolError {
    ProtocolError::Malformed(format!("ERR Protocol error: {text}"))
}

/// Parses the length at `at`, and returns it with the offset after its line. Most lengths have one
/// or two digits, so those have a fast path.
#[inline]
fn length(input: &[u8], at: usize, error_message: &str) -> ParseResult<(i64, usize)> {
    let rest = input.get(at..).unwrap_or_default();
    match *rest {
        [ones @ b'0'..=b'9', b'\r', b'\n', ..] => Ok(Some(((ones - b'0').into(), at + 3))),
        [tens @ b'1'..=b'9', ones @ b'0'..=b'9', b'\r', b'\n', ..] => {
            Ok(Some((((tens - b'0') * 10 + (ones - b'0')).into(), at + 4)))
        }
        _ => long_length(rest, at, error_message),
    }
}

#[inline(never)]
fn long_length(rest: &[u8], at: usize, error_message: &str) -> ParseResult<(i64, usize)> {
    let Some(digits) = rest.iter().take(LENGTH_LINE_BYTES_MAX).position(|byte| *byte == b'\r')
    else {
        return if rest.len() < LENGTH_LINE_BYTES_MAX {
            Ok(None)
        } else {
            Err(malformed(error_message))
        };
    };

    let number = rest.get(..digits).and_then(integer).ok_or_else(|| malformed(error_message))?;
    let after_carriage_return = rest.get(digits + 1);
    match after_carriage_return {
        None => Ok(None),
        Some(b'\n') => Ok(Some((number, at + digits + b"\r\n".len()))),
        Some(_) => Err(malformed(error_message)),
    }
}

/// Parses the bulk string at `at`, and returns the range of its contents.
#[inline(always)]
fn bulk(input: &[u8], at: usize, limits: CommandLimits) -> ParseResult<Range<usize>> {
    match input.get(at) {
        None => return Ok(None),
        Some(b'$') => {}
        Some(other) => {
            return Err(malformed(&format!("expected '$', got '{}'", char::from(*other))));
        }
    }

    let Some((bytes, start)) = length(input, at + 1, "invalid bulk length")? else {
        return Ok(None);
    };
    let bytes = usize::try_from(bytes).map_err(|_| malformed("invalid bulk length"))?;
    let end = start.saturating_add(bytes);
    if end > limits.bytes {
        return Err(ProtocolError::TooLarge(format!(
            "ERR Protocol error: invalid bulk length; the limit is {} bytes per command",
            limits.bytes
        )));
    }

    match input.get(end..end + 2) {
        None => Ok(None),
        Some(b"\r\n") => Ok(Some(start..end)),
        // Redis accepts any two bytes here, and therefore stores a wrong value if the client
        // miscalculated the length. This parser rejects the command instead.
        Some(_) => Err(malformed("invalid bulk length; the value is not followed by CRLF")),
    }
}

/// Parses a command that is a line of words, and returns the offset after that line.
#[cold]
fn inline(
    input: &mut [u8],
    limits: CommandLimits,
    arguments: &mut ArgumentRanges,
) -> ParseResult<usize> {
    let limit = LINE_BYTES_MAX.min(limits.bytes);
    let Some(end) = memchr::memchr(b'\n', input.get(..limit).unwrap_or(input)) else {
        return if input.len() < limit {
            Ok(None)
        } else {
            Err(malformed("too big inline request"))
        };
    };
    let line = input.get(..end).unwrap_or_default().trim_ascii_end();
    if is_http(line) {
        return Err(ProtocolError::Http);
    }
    let words = split_words(line).ok_or_else(|| malformed("unbalanced quotes in request"))?;

    // The unquoted arguments fit in place, because they are never longer than the quoted ones.
    let mut at = 0;
    for word in words {
        for (target, byte) in input.iter_mut().skip(at).zip(&word) {
            *target = *byte;
        }
        arguments.push(at..at + word.len());
        at += word.len();
    }
    Ok(Some(end + 1))
}

fn is_http(line: &[u8]) -> bool {
    let name = line.split(u8::is_ascii_whitespace).next().unwrap_or_default();
    line.ends_with(b" HTTP/1.1")
        || line.ends_with(b" HTTP/1.0")
        || name.eq_ignore_ascii_case(b"post")
        || name.eq_ignore_ascii_case(b"host:")
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    /// Parses the input in chunks of the given size, and returns the commands and the protocol
    /// error, if any.
    fn parse(input: &[u8], chunk: usize) -> (Vec<Vec<Vec<u8>>>, Option<ProtocolError>) {
        let (mut parser, mut buffer, mut start, mut commands) =
            (RespParser::default(), Vec::new(), 0, Vec::new());
        for chunk in input.chunks(chunk) {
            buffer.extend_from_slice(chunk);
            loop {
                let mut arguments = ArgumentRanges::new();
                match parser.next(
                    &mut buffer,
                    start,
                    CommandLimits { arguments: 5, bytes: 100 },
                    &mut arguments,
                ) {
                    Ok(Some(end)) => start = end,
                    Ok(None) => break,
                    Err(error) => return (commands, Some(error)),
                }
                commands.push(
                    arguments.into_iter().map(|argument| buffer[argument].to_vec()).collect(),
                );
            }
        }
        (commands, None)
    }

    const SAMPLE: &[u8] = b"*2\r\n$3\r\nGET\r\n$2\r\n\r\n\r\n*0\r\nset \"a \\x41\\n\" 'it\\'s' \"\"\r\n\n*1\r\n$0\r\n\r\n";

    #[test]
    fn parsing_is_independent_of_chunk_boundaries() {
        let expected: [&[&[u8]]; 5] =
            [&[b"GET", b"\r\n"], &[], &[b"set", b"a A\n", b"it's", b""], &[], &[b""]];
        for chunk in 1..=SAMPLE.len() {
            let (commands, error) = parse(SAMPLE, chunk);
            assert_eq!(error, None, "chunks of {chunk} bytes");
            assert_eq!(commands, expected, "chunks of {chunk} bytes");
        }
    }

    #[test]
    fn corrupt_input_parses_the_same_chunked_and_whole() {
        let mut random = StdRng::seed_from_u64(1);
        let alphabet = b"*$\r\n-019 \"'\\x\xff";
        for _ in 0..20_000 {
            let mut input = SAMPLE.to_vec();
            for _ in 0..random.random_range(1..4) {
                let (at, byte) = (
                    random.random_range(0..input.len()),
                    alphabet[random.random_range(0..alphabet.len())],
                );
                if random.random() { input[at] = byte } else { input.insert(at, byte) }
            }
            assert_eq!(
                parse(&input, random.random_range(1..8)),
                parse(&input, input.len()),
                "{}",
                input.escape_ascii()
            );
        }
    }
}
