//! The file `DAMAGED`, which lists a database's corrupt SST files, so that their compactions stay
//! paused after a restart.
//!
//! Each line has the name of an SST file and the time of its last change. A line therefore does not
//! apply to a file that has been replaced with an intact copy.

use std::{collections::BTreeSet, fs, os::unix::fs::MetadataExt as _, path::Path};

const MARKER: &str = "DAMAGED";

/// Returns the listed SST files that still exist and have not been replaced.
pub(super) fn load_corrupt_tables(dir: &Path) -> BTreeSet<String> {
    let marker = fs::read_to_string(dir.join(MARKER)).unwrap_or_default();

    let mut tables = BTreeSet::new();
    for line in marker.split_inclusive('\n') {
        let Some((name, _)) = line.split_once(' ') else { continue };
        let is_same_file = marker_line(dir, name).as_deref() == Some(line);
        if is_same_file {
            tables.insert(name.to_owned());
        }
    }
    tables
}

pub(super) fn save_corrupt_tables(dir: &Path, tables: &BTreeSet<String>) {
    let lines: String = tables.iter().filter_map(|name| marker_line(dir, name)).collect();
    // If the marker is lost, a compaction only finds the corruption again.
    let _ = fs::write(dir.join(MARKER), lines);
}

/// Returns the line of the marker file for an SST file, or `None` if the SST file is gone.
fn marker_line(dir: &Path, name: &str) -> Option<String> {
    let file = fs::metadata(dir.join(name)).ok()?;
    Some(format!("{name} {}.{:09}\n", file.mtime(), file.mtime_nsec()))
}
