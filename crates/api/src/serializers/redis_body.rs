//! Parses a body that contains one Redis command or an array of them.

use std::ops::Range;

use base64::{Engine, engine::general_purpose::STANDARD};
use kvstore_service::{RedisBatch, RedisBatchMode};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::json::{self, ArrayPrefix, JsonString};
use crate::{
    limits::{REDIS_ARGUMENTS_MAX, REDIS_COMMANDS_MAX},
    problem::{ApiProblem, ProblemKind, ValidationErrors},
};

const INVALID_ARGUMENT: &str =
    r#"must be a Unicode string, a number, a boolean or {"base64": "..."}"#;

/// An argument that consists of arbitrary bytes.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BinaryArgument<'a> {
    #[serde(borrow)]
    base64: JsonString<'a>,
}

/// Parses the commands. A number or a boolean becomes its JSON text, so no digits are lost.
///
/// In a pipeline, an invalid argument fails only its own command, because client libraries combine
/// the commands of unrelated callers.
///
/// # Errors
/// Returns 400 for the first invalid part, or 413 if there are too many commands or arguments.
pub(crate) fn parse_commands(body: &[u8], mode: RedisBatchMode) -> Result<RedisBatch, ApiProblem> {
    let text = json::text(body)?;
    json::check_syntax(text)?;
    let commands = split_commands(text, mode)?;

    // All arguments share the buffer `bytes`, and a command is a list of ranges in that buffer. For
    // example, `["GET", "a"]` becomes the bytes `GETa` and the ranges `0..3` and `3..4`.
    let mut batch = RedisBatch::default();
    let mut bytes = Vec::with_capacity(body.len());
    let mut remaining_arguments = REDIS_ARGUMENTS_MAX;
    for (index, command) in commands.into_iter().enumerate() {
        let Some(arguments) = bounded_array(command, remaining_arguments)? else {
            let at = command_pointer(mode, index);
            return Err(invalid(at, r#"must be a command, such as ["GET", "a"]"#));
        };
        remaining_arguments -= arguments.len();

        let CommandArguments { ranges, first_invalid } = append_arguments(&mut bytes, &arguments);
        if let Some(position) = first_invalid {
            if mode != RedisBatchMode::Pipeline {
                let at = format!("{}/{position}", command_pointer(mode, index));
                return Err(invalid(at, INVALID_ARGUMENT));
            }
            batch.errors.insert(index, format!("ERR argument {position} {INVALID_ARGUMENT}"));
        }
        batch.commands.push(ranges);
    }

    batch.mode = mode;
    batch.bytes = bytes.into_boxed_slice().into();
    Ok(batch)
}

/// Returns the JSON text of each command in the body.
fn split_commands(text: &str, mode: RedisBatchMode) -> Result<Vec<&str>, ApiProblem> {
    if mode == RedisBatchMode::Single {
        return Ok(vec![text]);
    }

    let commands = bounded_array(text, REDIS_COMMANDS_MAX)?
        .ok_or_else(|| invalid(String::new(), r#"must be commands, such as [["GET", "a"]]"#))?;
    Ok(commands.into_iter().map(RawValue::get).collect())
}

/// The arguments of one command, up to the first invalid one.
struct CommandArguments {
    /// Where each argument is in the shared buffer.
    ranges: Vec<Range<usize>>,
    first_invalid: Option<usize>,
}

/// Appends the arguments to the shared buffer `bytes`.
fn append_arguments(bytes: &mut Vec<u8>, arguments: &[&RawValue]) -> CommandArguments {
    let mut ranges = Vec::with_capacity(arguments.len());
    for (position, argument) in arguments.iter().enumerate() {
        let raw = argument.get();
        let start = bytes.len();

        // These characters start a string, an array, an object and `null`.
        let is_number_or_boolean = !raw.starts_with(['"', '[', '{', 'n']);
        if is_number_or_boolean {
            bytes.extend_from_slice(raw.as_bytes());
        } else if let Ok(JsonString(text)) = serde_json::from_str(raw) {
            bytes.extend_from_slice(text.as_bytes());
        } else if let Some(binary) = decode_binary(raw) {
            bytes.extend_from_slice(&binary);
        } else {
            return CommandArguments { ranges, first_invalid: Some(position) };
        }
        ranges.push(start..bytes.len());
    }

    CommandArguments { ranges, first_invalid: None }
}

/// Returns the bytes of a [`BinaryArgument`], or `None` for any other JSON.
fn decode_binary(raw: &str) -> Option<Vec<u8>> {
    // Serde would also read a struct from an array.
    if !raw.starts_with('{') {
        return None;
    }

    let BinaryArgument { base64: JsonString(text) } = serde_json::from_str(raw).ok()?;
    STANDARD.decode(text.as_bytes()).ok()
}

/// Returns the JSON pointer to a command. A single command is the whole body.
fn command_pointer(mode: RedisBatchMode, index: usize) -> String {
    if mode == RedisBatchMode::Single { String::new() } else { format!("/{index}") }
}

/// Returns the elements of an array, or `None` if the value is not an array or is empty. Fails if
/// there are more than `max` elements.
fn bounded_array(text: &str, max: usize) -> Result<Option<Vec<&RawValue>>, ApiProblem> {
    let Some(ArrayPrefix { elements, total }) = json::array(text, max) else {
        return Ok(None);
    };
    if total == 0 {
        return Ok(None);
    }
    if total > max {
        let detail = format!(
            "A request can have at most {REDIS_COMMANDS_MAX} commands and {REDIS_ARGUMENTS_MAX} \
             arguments. Split it into several requests."
        );
        return Err(ApiProblem::new(ProblemKind::TooLarge, detail));
    }

    Ok(Some(elements))
}

fn invalid(pointer: String, detail: &str) -> ApiProblem {
    let mut errors = ValidationErrors::default();
    errors.push(pointer, detail);
    ApiProblem::with_errors(ProblemKind::BadBody, errors)
}
