//! Counts and prints what an undo has done.

use std::{
    collections::VecDeque,
    io::{self, Write},
};

use kvstore_archive::format_time;
use kvstore_storage::Position;
use kvstore_types::{CollectionKind, Entry, Key};
use serde_json::json;

use super::{libraries::LibraryReport, mode::UndoMode};
use crate::{
    limits::{UNDO_KEPT_KEYS_MAX, UNDO_KEPT_KEYS_SHOWN_MAX},
    terminal::output::{self, counted, warn},
};

#[derive(Default)]
pub(super) struct UndoReport {
    /// The number of keys that were written, including the overwritten keys.
    pub(super) copied: u64,
    /// The number of keys that were not copied because they exist on the server.
    pub(super) kept: u64,
    pub(super) overwritten: u64,
    pub(super) failed: u64,
    /// A limited sample of the kept keys. Collections come first, because a job queue that is in
    /// use again is kept as it is, so all of its earlier jobs are still missing.
    kept_keys: VecDeque<Key>,
    kept_collections: usize,
    /// Set if the undo copies the libraries of Redis functions.
    pub(super) libraries: Option<LibraryReport>,
}

impl UndoReport {
    /// Returns whether the source had nothing to copy.
    pub(super) fn is_empty(&self) -> bool {
        let has_keys = self.copied + self.kept + self.failed > 0;
        !has_keys && self.libraries.as_ref().is_none_or(LibraryReport::is_empty)
    }

    /// Records that `entry` was not copied because `key` exists.
    pub(super) fn keep(&mut self, key: &Key, entry: &Entry) {
        self.kept += 1;
        if CollectionKind::of(entry.media_type.as_ref()).is_some() {
            self.kept_collections += 1;
            self.kept_keys.push_front(key.clone());
        } else {
            self.kept_keys.push_back(key.clone());
        }
        self.kept_keys.truncate(UNDO_KEPT_KEYS_MAX);
    }

    /// Records that `key` cannot be copied, and warns about it.
    pub(super) fn fail(&mut self, key: &Key, reason: &str) -> io::Result<()> {
        self.failed += 1;
        warn(&format!("cannot copy {key:?}: {reason}"))
    }

    pub(super) fn print_json(&self, source: Position, mode: UndoMode) -> anyhow::Result<()> {
        output::print_json_line(&self.to_json(source, mode))
    }

    fn to_json(&self, source: Position, mode: UndoMode) -> serde_json::Value {
        let mut report = json!({
            "revision": source.revision.0,
            "time": format_time(source.stamp),
            "dry_run": mode.is_dry_run,
            "copied": self.copied,
            "kept": self.kept,
            "overwritten": self.overwritten,
            "failed": self.failed,
            "kept_keys": Vec::from_iter(self.kept_keys.iter().map(Key::as_str)),
            "kept_keys_omitted": self.omitted_kept_keys(),
        });

        if let (Some(libraries), Some(fields)) = (&self.libraries, report.as_object_mut()) {
            fields.insert("libraries".into(), json!(libraries));
        }
        report
    }

    pub(super) fn print_text(&self, source: Position, mode: UndoMode) -> io::Result<()> {
        writeln!(
            io::stdout(),
            "{} {} from revision {} of {}, {} {}",
            if mode.is_dry_run { "would copy" } else { "copied" },
            counted(self.copied, "key", "keys"),
            source.revision,
            format_time(source.stamp),
            if mode.overwrites { "overwriting" } else { "keeping" },
            counted(self.kept + self.overwritten, "existing key", "existing keys"),
        )?;

        if self.kept > 0 {
            self.warn_about_kept_keys()?;
        }
        if let Some(libraries) = &self.libraries {
            libraries.print_text(mode)?;
        }
        Ok(())
    }

    /// Returns the number of kept keys that the JSON output does not list.
    fn omitted_kept_keys(&self) -> u64 {
        self.kept - self.kept_keys.len() as u64
    }

    fn describe_kept_keys(&self) -> String {
        let shown = self.kept_keys.iter().take(UNDO_KEPT_KEYS_SHOWN_MAX);
        let not_shown = self.kept - shown.len() as u64;
        let more = match not_shown {
            0 => String::new(),
            count if self.omitted_kept_keys() == 0 => {
                format!(" and {count} more, which -o json lists")
            }
            count => {
                format!(" and {count} more; -o json lists only the first {UNDO_KEPT_KEYS_MAX}")
            }
        };
        let names = Vec::from_iter(shown.map(|key| format!("{key:?}"))).join(", ");
        format!("these keys exist and keep their current values: {names}{more}")
    }

    fn warn_about_kept_keys(&self) -> io::Result<()> {
        warn(&self.describe_kept_keys())?;

        if self.kept_collections > 0 {
            warn(
                "to get the earlier elements of such a collection, copy it with --prefix KEY \
                 --into NEW_KEY",
            )?;
        }
        Ok(())
    }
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

            let text = report.describe_kept_keys();
            assert!(text.ends_with(text_end), "{text}");

            let mode = UndoMode { is_dry_run: false, overwrites: false };
            assert_eq!(report.to_json(Position::default(), mode)["kept_keys_omitted"], omitted);
        }
    }
}
