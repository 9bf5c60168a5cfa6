//! Parses the first line of a function library, such as `#!lua name=jobs`.

use crate::{
    error::{CommandError, display_bytes},
    limits::FUNCTION_NAME_BYTES_MAX,
};

const INVALID_METADATA: CommandError = CommandError::text("ERR Invalid library metadata");
const NAME_OPTION: &[u8] = b"name=";

/// Returns the name of a library, after checking its whole first line.
pub(crate) fn library_name(code: &[u8]) -> Result<String, CommandError> {
    if !code.starts_with(b"#!") {
        return Err(CommandError::text("ERR Missing library metadata"));
    }
    let line_end = memchr::memchr(b'\n', code).ok_or(INVALID_METADATA)?;
    let (line, _body) = code.split_at(line_end);

    let words = split_words(line).ok_or(INVALID_METADATA)?;
    let (shebang, options) = words.split_first().ok_or(INVALID_METADATA)?;
    let name = checked_name(name_option(options)?)?;

    let engine = shebang.strip_prefix(b"#!").ok_or(INVALID_METADATA)?;
    if !engine.eq_ignore_ascii_case(b"lua") {
        return Err(format!("ERR Engine '{}' not found", display_bytes(engine)).into());
    }
    Ok(name)
}

/// Returns the value of `name=`, which is the only option.
fn name_option(options: &[Vec<u8>]) -> Result<&[u8], CommandError> {
    let mut name = None;

    for option in options {
        let value = match option.split_at_checked(NAME_OPTION.len()) {
            Some((start, value)) if start.eq_ignore_ascii_case(NAME_OPTION) => value,
            _ => {
                let option = display_bytes(option);
                return Err(format!("ERR Invalid metadata value given: {option}").into());
            }
        };

        if name.replace(value).is_some() {
            let message = "ERR Invalid metadata value, name argument was given multiple times";
            return Err(CommandError::text(message));
        }
    }

    name.ok_or(CommandError::text("ERR Library name was not given"))
}

fn checked_name(name: &[u8]) -> Result<String, CommandError> {
    let has_valid_bytes = name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_');
    if name.is_empty() || !has_valid_bytes {
        return Err(CommandError::text(
            "ERR Library names can only contain letters, numbers, or underscores(_) and must be at \
             least one character long",
        ));
    }

    if name.len() > FUNCTION_NAME_BYTES_MAX {
        let message =
            format!("ERR the name of a library must not exceed {FUNCTION_NAME_BYTES_MAX} bytes");
        return Err(CommandError::over_limit("library name", message));
    }
    Ok(String::from_utf8_lossy(name).into_owned())
}

/// Splits a line at spaces. A word may end with a part in quotes, which are removed. Returns `None`
/// if a quote is not closed, or does not end its word.
fn split_words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii_start();

    while !rest.is_empty() {
        let ends_plain_part =
            |byte: &u8| byte.is_ascii_whitespace() || matches!(byte, b'"' | b'\'');
        let plain_end = rest.iter().position(ends_plain_part).unwrap_or(rest.len());
        let (plain, mut after) = rest.split_at(plain_end);
        let mut word = plain.to_vec();

        if let [quote @ (b'"' | b'\''), inside @ ..] = after {
            let (quoted, closing) = inside.split_at(memchr::memchr(*quote, inside)?);
            word.extend_from_slice(quoted);
            after = closing.get(1..)?;
        }
        if after.first().is_some_and(|byte| !byte.is_ascii_whitespace()) {
            return None;
        }

        words.push(word);
        rest = after.trim_ascii_start();
    }
    Some(words)
}
