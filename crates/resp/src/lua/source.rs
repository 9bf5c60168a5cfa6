//! Rewrites a client's source code where Luau would read it differently from Lua 5.1. That concerns
//! some escapes, line breaks in long strings, and zero bytes, at which Luau silently stops reading.

use memchr::{memchr2, memmem};

/// Luau reports this byte as a syntax error.
const INVALID_BYTE: u8 = 1;

/// Returns Luau code with the meaning that `source` has in Lua 5.1.
pub(super) fn to_luau(source: &[u8]) -> Vec<u8> {
    let mut output = Vec::with_capacity(source.len());
    let mut rest = source;
    loop {
        rest = match rest {
            [] => return output,
            [b'-', b'-', ..] => copy_comment(rest, &mut output),
            [quote @ (b'"' | b'\'' | b'`'), after @ ..] => copy_string(*quote, after, &mut output),
            [b'[', ..] if let Some(length) = long_bracket_length(rest) => {
                let (text, after) = rest.split_at(length);
                copy_long_string(text, &mut output);
                after
            }
            [byte, after @ ..] => {
                output.push(if *byte == 0 { INVALID_BYTE } else { *byte });
                after
            }
        };
    }
}

/// Copies the comment at the start of `source`, and returns what follows it.
fn copy_comment<'a>(source: &'a [u8], output: &mut Vec<u8>) -> &'a [u8] {
    let body = source.strip_prefix(b"--").unwrap_or_default();
    let length = long_bracket_length(body).or_else(|| memchr2(b'\n', b'\r', body));
    let (text, after) = body.split_at(length.unwrap_or(body.len()));

    // The space keeps a comment such as `--!optimize 2` from configuring the compiler.
    output.extend_from_slice(if text.starts_with(b"!") { b"-- " } else { b"--" });
    output.extend(text.iter().map(|&byte| if byte == 0 { b' ' } else { byte }));
    after
}

/// Copies a string whose opening quote precedes `rest`, and returns what follows the string.
fn copy_string<'a>(quote: u8, mut rest: &'a [u8], output: &mut Vec<u8>) -> &'a [u8] {
    output.push(quote);
    loop {
        rest = match rest {
            [] => return rest,
            // Lua 5.1 does not have these escapes, so it ignores the backslash.
            [b'\\', letter @ (b'u' | b'x' | b'z'), after @ ..] => {
                output.push(*letter);
                after
            }
            [0, after @ ..] | [b'\\', 0, after @ ..] => {
                output.extend_from_slice(b"\\000");
                after
            }
            [b'\\', byte, after @ ..] => {
                output.extend([b'\\', *byte]);
                after
            }
            [byte, after @ ..] => {
                output.push(*byte);
                if *byte == quote {
                    return after;
                }
                after
            }
        };
    }
}

/// Copies a long string, in which Lua 5.1 reads each kind of line break as a line feed.
fn copy_long_string(mut rest: &[u8], output: &mut Vec<u8>) {
    loop {
        let (byte, after) = match rest {
            [] => return,
            [b'\r', b'\n', after @ ..] | [b'\n', b'\r', after @ ..] | [b'\r', after @ ..] => {
                (b'\n', after)
            }
            [byte, after @ ..] => (*byte, after),
        };
        output.push(byte);
        rest = after;
    }
}

/// Returns the length of the text such as `[==[a]==]` with which `source` starts, if there is one. A
/// text without a closing bracket extends to the end.
fn long_bracket_length(source: &[u8]) -> Option<usize> {
    let level = source.strip_prefix(b"[")?.iter().take_while(|byte| **byte == b'=').count();
    if source.get(level + 1) != Some(&b'[') {
        return None;
    }

    let closing = format!("]{}]", "=".repeat(level));
    Some(memmem::find(source, closing.as_bytes()).map_or(source.len(), |at| at + closing.len()))
}
