//! Validates the version, revision and timestamps of a line that is restored with its metadata.

use kvstore_types::WireEntry;
use serde_json::value::RawValue;

use super::{
    error::{ImportLineError, line_error},
    scalars::parse_timestamp,
};

/// Returns the entry to send.
pub(super) fn entry_to_restore<'a>(
    entry: WireEntry<'a>,
    ttl: Option<&RawValue>,
) -> Result<WireEntry<'a>, ImportLineError> {
    if ttl.is_some() {
        return Err(line_error("it has a ttl, but a restored entry must use expires_at".into()));
    }

    // Other programs have no revisions, so the version is used instead. The version comes from the
    // line itself, so a resumed or repeated import restores the same entry.
    let entry = WireEntry { revision: entry.revision.or(entry.version), ..entry };

    check_metadata_integer("version", entry.version)?;
    check_metadata_integer("revision", entry.revision)?;
    check_metadata_timestamp("created_at", entry.created_at)?;
    check_metadata_timestamp("updated_at", entry.updated_at)?;
    Ok(entry)
}

fn check_metadata_integer(name: &str, raw: Option<&RawValue>) -> Result<(), ImportLineError> {
    let text = raw.ok_or_else(|| missing_metadata(name))?.get();
    // The field is sent unchanged, so it must be a plain integer.
    text.parse::<u64>()
        .map_err(|_| line_error(format!("{name} must be an integer; got {text}")))?;
    Ok(())
}

fn check_metadata_timestamp(name: &str, raw: Option<&RawValue>) -> Result<(), ImportLineError> {
    let raw = raw.ok_or_else(|| missing_metadata(name))?;
    parse_timestamp(name, raw)?;
    Ok(())
}

fn missing_metadata(name: &str) -> ImportLineError {
    line_error(format!(
        "it has no {name}, but --with-metadata needs version, created_at and updated_at; export \
         the entries with these fields, or import them without --with-metadata"
    ))
}
