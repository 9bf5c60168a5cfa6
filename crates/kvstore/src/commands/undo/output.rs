//! Prints the progress, the warnings and the report of an undo.

use std::io::{self, Write};

use kvstore_archive::format_time;
use kvstore_storage::Position;
use kvstore_transfer::{ProgressReporter, ProgressTotal, ProgressUnit};
use kvstore_types::Key;
use kvstore_undo::{
    LibraryReport, UNDO_KEPT_KEYS_MAX, UndoFrontend, UndoMode, UndoReport, UndoWarning,
};
use serde_json::json;

use crate::{
    limits::UNDO_KEPT_KEYS_SHOWN_MAX,
    terminal::{
        output::{counted, print_json_line, warn},
        progress::{ProgressMode, TerminalProgress},
        streams,
    },
};

pub(in crate::commands) const INCOMPLETE: &str = "the copy is incomplete; pause any workers and run \
    the command again, which also copies the keys that have been deleted since this run copied them";

pub(super) struct UndoTerminal(pub(super) ProgressMode);

impl UndoFrontend for UndoTerminal {
    fn start_progress(&self) -> Box<dyn ProgressReporter> {
        Box::new(TerminalProgress::start(self.0, ProgressUnit::Entries, ProgressTotal::Unknown))
    }

    fn warn(&self, warning: UndoWarning<'_>) -> io::Result<()> {
        let message = match warning {
            UndoWarning::Overwrites(count) => {
                format!("--overwrite replaces {}", counted(count, "existing key", "existing keys"))
            }
            UndoWarning::UnknownName(key) => format!(
                "the original name of {key:?} is not stored, so its copy is named after that \
                 shortened key"
            ),
            UndoWarning::KeyFailed { key, reason } => format!("cannot copy {key:?}: {reason}"),
            UndoWarning::LibraryFailed { name, error } => {
                format!("cannot copy the function library {name:?}: {error}")
            }
            UndoWarning::Incomplete => INCOMPLETE.to_owned(),
        };
        warn(&message)
    }
}

pub(super) fn print_json(
    report: &UndoReport,
    source: Position,
    mode: UndoMode,
) -> anyhow::Result<()> {
    print_json_line(&to_json(report, source, mode))
}

fn to_json(report: &UndoReport, source: Position, mode: UndoMode) -> serde_json::Value {
    let mut document = json!({
        "revision": source.revision.0,
        "time": format_time(source.stamp),
        "dry_run": mode.is_dry_run,
        "copied": report.copied,
        "kept": report.kept,
        "overwritten": report.overwritten,
        "failed": report.failed,
        "kept_keys": Vec::from_iter(report.kept_keys.iter().map(Key::as_str)),
        "kept_keys_omitted": omitted_kept_keys(report),
    });

    if let (Some(libraries), Some(fields)) = (&report.libraries, document.as_object_mut()) {
        fields.insert("libraries".into(), json!(libraries));
    }
    document
}

pub(super) fn print_text(report: &UndoReport, source: Position, mode: UndoMode) -> io::Result<()> {
    writeln!(
        streams::stdout(),
        "{} {} from revision {} of {}, {} {}",
        if mode.is_dry_run { "would copy" } else { "copied" },
        counted(report.copied, "key", "keys"),
        source.revision,
        format_time(source.stamp),
        if mode.overwrites { "overwriting" } else { "keeping" },
        counted(report.kept + report.overwritten, "existing key", "existing keys"),
    )?;

    if report.kept > 0 {
        warn_about_kept_keys(report)?;
    }
    if let Some(libraries) = &report.libraries {
        print_libraries(libraries, mode)?;
    }
    Ok(())
}

/// Returns the number of kept keys that the JSON output does not list.
fn omitted_kept_keys(report: &UndoReport) -> u64 {
    report.kept - report.kept_keys.len() as u64
}

fn describe_kept_keys(report: &UndoReport) -> String {
    let shown = report.kept_keys.iter().take(UNDO_KEPT_KEYS_SHOWN_MAX);
    let not_shown = report.kept - shown.len() as u64;
    let more = match not_shown {
        0 => String::new(),
        count if omitted_kept_keys(report) == 0 => {
            format!(" and {count} more, which -o json lists")
        }
        count => {
            format!(" and {count} more; -o json lists only the first {UNDO_KEPT_KEYS_MAX}")
        }
    };
    let names = Vec::from_iter(shown.map(|key| format!("{key:?}"))).join(", ");
    format!("these keys exist and keep their current values: {names}{more}")
}

fn warn_about_kept_keys(report: &UndoReport) -> io::Result<()> {
    warn(&describe_kept_keys(report))?;

    if report.kept_collections > 0 {
        warn(
            "to get the earlier elements of such a collection, copy it with --prefix KEY \
             --into NEW_KEY",
        )?;
    }
    Ok(())
}

fn print_libraries(libraries: &LibraryReport, mode: UndoMode) -> io::Result<()> {
    let verb = if mode.is_dry_run { "would copy" } else { "copied" };
    let copied = counted(libraries.copied.len() as u64, "function library", "function libraries");
    writeln!(streams::stdout(), "{verb} {copied}")?;

    if !libraries.kept.is_empty() {
        let names = libraries.kept.join(", ");
        warn(&format!("these libraries exist and keep their current code: {names}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_says_how_many_kept_keys_it_does_not_list() {
        for (kept, omitted, text_end) in [
            (20, 0, "\"k\""),
            (21, 0, "and 1 more, which -o json lists"),
            (100_000, 0, "and 99980 more, which -o json lists"),
            (100_001, 1, "and 99981 more; -o json lists only the first 100000"),
        ] {
            let kept_keys = vec![Key::new("k").unwrap(); UNDO_KEPT_KEYS_MAX.min(kept)].into();
            let report = UndoReport { kept: kept as u64, kept_keys, ..UndoReport::default() };

            let text = describe_kept_keys(&report);
            assert!(text.ends_with(text_end), "{text}");

            let mode = UndoMode { is_dry_run: false, overwrites: false };
            assert_eq!(to_json(&report, Position::default(), mode)["kept_keys_omitted"], omitted);
        }
    }
}
