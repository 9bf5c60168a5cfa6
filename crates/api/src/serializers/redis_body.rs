//! Parses a body that contains one Redis command or an array of them.

use kvstore_service::{RedisBatch, RedisBatchMode};
use serde_json::value::RawValue;

use super::json::{self, JsonString};
use crate::{
    limits::{REDIS_ARGUMENTS_MAX, REDIS_COMMANDS_MAX},
    problem::{ApiProblem, ProblemKind, ValidationErrors},
};

const INVALID_ARGUMENT: &str = "must be a Unicode string, a number or a boolean";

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
    let is_single = mode == RedisBatchMode::Single;
    let commands = if is_single {
        vec![text]
    } else {
        let commands = bounded_array(text, REDIS_COMMANDS_MAX)?
            .ok_or_else(|| invalid(String::new(), r#"must be commands, such as [["GET", "a"]]"#))?;
        commands.into_iter().map(RawValue::get).collect()
    };
    let (mut batch, mut bytes) = (RedisBatch::default(), Vec::with_capacity(body.len()));
    let mut remaining = REDIS_ARGUMENTS_MAX;
    for (index, command) in commands.into_iter().enumerate() {
        let at = || if is_single { String::new() } else { format!("/{index}") };
        let arguments = bounded_array(command, remaining)?
            .ok_or_else(|| invalid(at(), r#"must be a command, such as ["GET", "a"]"#))?;
        remaining -= arguments.len();
        let mut ranges = Vec::with_capacity(arguments.len());
        for raw in arguments.into_iter().map(RawValue::get) {
            let start = bytes.len();
            if !raw.starts_with(['"', '[', '{', 'n']) {
                bytes.extend_from_slice(raw.as_bytes());
            } else if let Ok(JsonString(text)) = serde_json::from_str(raw) {
                bytes.extend_from_slice(text.as_bytes());
            } else if mode == RedisBatchMode::Pipeline {
                let error = format!("ERR argument {} {INVALID_ARGUMENT}", ranges.len());
                batch.errors.insert(index, error);
                break;
            } else {
                let pointer = format!("{}/{}", at(), ranges.len());
                return Err(invalid(pointer, INVALID_ARGUMENT));
            }
            ranges.push(start..bytes.len());
        }
        batch.commands.push(ranges);
    }
    (batch.mode, batch.bytes) = (mode, bytes.into_boxed_slice().into());
    Ok(batch)
}

/// Returns `None` if the value is not an array or is empty.
fn bounded_array(text: &str, max: usize) -> Result<Option<Vec<&RawValue>>, ApiProblem> {
    let Some((elements, count @ 1..)) = json::array(text, max) else { return Ok(None) };
    if count > max {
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
