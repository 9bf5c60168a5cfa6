//! Reports a body that is not valid JSON, with the line and column of the error.

use kvstore_types::json_error;
use serde_json::{error::Category, value::RawValue};

use crate::problem::{ApiProblem, ProblemKind};

/// Returns the body as a string, without the byte order mark with which an editor may start a file.
///
/// # Errors
/// Fails if the body is not valid UTF-8.
pub(crate) fn text(body: &[u8]) -> Result<&str, ApiProblem> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    std::str::from_utf8(body).map_err(|error| {
        let before = body.get(..error.valid_up_to()).unwrap_or_default();
        let line = before.iter().filter(|byte| **byte == b'\n').count() + 1;
        let column = before.iter().rev().take_while(|byte| **byte != b'\n').count() + 1;

        ApiProblem::new(
            ProblemKind::BadJson,
            format!("The body is not valid UTF-8 at line {line} column {column}."),
        )
    })
}

/// Checks that `text` is a single JSON value.
///
/// # Errors
/// Returns the syntax error with its line and column.
pub(crate) fn check_syntax(text: &str) -> Result<(), ApiProblem> {
    serde_json::from_str::<&RawValue>(text).map(|_| ()).map_err(|error| syntax_problem(&error))
}

/// Converts a `serde_json` syntax error into a problem.
pub(crate) fn syntax_problem(error: &serde_json::Error) -> ApiProblem {
    let detail = format!(
        "The body is not valid JSON: {} at line {} column {}.",
        json_error(error),
        error.line(),
        error.column()
    );
    ApiProblem::new(ProblemKind::BadJson, detail)
}

/// Returns whether the error is caused by malformed JSON rather than by an unexpected structure.
pub(crate) fn is_syntax_error(error: &serde_json::Error) -> bool {
    matches!(error.classify(), Category::Syntax | Category::Eof)
}
