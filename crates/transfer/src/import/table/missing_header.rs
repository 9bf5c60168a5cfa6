//! Explains why an input that looks like CSV has no usable header.

use anyhow::bail;

use super::column_names::{candidates, line_starts, non_empty, position};
use crate::import::input::NOT_UTF_8;

/// The maximum number of column names that an error message lists.
const COLUMNS_SHOWN_MAX: usize = 10;
/// Later lines with several cells are more likely to be data than the header.
const CANDIDATES_MAX: usize = 10;

/// Returns an error that explains why no usable header was found, unless the input does not
/// look like CSV at all.
pub(crate) fn explain_missing_header(
    beginning: &[u8],
    key: Option<&str>,
    delimiter: Option<u8>,
) -> anyhow::Result<()> {
    // An error without a length only means that `beginning` ends in the middle of a character.
    if str::from_utf8(beginning).is_err_and(|error| error.error_len().is_some()) {
        bail!("cannot read the input: {NOT_UTF_8}");
    }

    // Describe the first line with the most names, which is the most likely header.
    let mut names = Vec::new();
    let lines = line_starts(beginning).filter_map(|start| beginning.get(start..));
    for candidate in lines.flat_map(|line| candidates(line, delimiter)).take(CANDIDATES_MAX) {
        if non_empty(&candidate.names).count() > non_empty(&names).count() {
            names = candidate.names;
        }
    }
    if names.is_empty() {
        return Ok(());
    }

    let listed = non_empty(&names)
        .take(COLUMNS_SHOWN_MAX)
        .map(|name| format!("{name:?}"))
        .collect::<Vec<_>>()
        .join(", ");
    if let Some(key) = key {
        bail!(
            "the header has no column {key:?}; its columns are {listed}; specify one of them \
             with --key"
        );
    }

    let missing = if position(&names, "key").is_some() { "value" } else { "key" };
    bail!(
        "the header has no column `{missing}`; its columns are {listed}; to store each row as \
         a document, specify the key column with --key"
    );
}
