//! Frees the input files of a compaction one at a time.
//!
//! RocksDB deletes them all at once. If the file system is mounted with `discard`, as on many cloud
//! images, log syncs then wait for about a millisecond per megabyte. A deleted file keeps its blocks
//! while it is open, so this module holds the newest SST files open and closes them with pauses.
//! RocksDB's `SstFileManager` can pace deletions too, but the Rust binding does not expose it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    path::Path,
    time::{Duration, Instant},
};

use rustix::process::{Resource, getrlimit};

use super::file_set::FileSet;
use crate::{limits::HELD_FILES_MAX, stop_signal::StopSignal};

/// After this time, the remaining files are closed without pauses.
const PACING_TIME_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct HeldFiles(BTreeMap<String, File>);

impl HeldFiles {
    /// Closes the files that are not among the newest of `live`, and opens those that are.
    pub(super) fn update(&mut self, dir: &Path, live: &[FileSet], stop: &StopSignal) {
        let tables = live.iter().flat_map(|files| &files.tables);
        let mut names: Vec<&str> = tables.map(|file| file.name.trim_start_matches('/')).collect();
        names.sort_unstable_by_key(|name| (name.len(), *name));
        // Connections and RocksDB itself need the file descriptors more.
        let spare = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / 128;
        let count = usize::try_from(spare).unwrap_or(usize::MAX).min(HELD_FILES_MAX);
        let newest: BTreeSet<&str> = names.into_iter().rev().take(count).collect();
        let deadline = Instant::now() + PACING_TIME_MAX;
        for (_, file) in self.0.extract_if(.., |name, _| !newest.contains(name.as_str())) {
            let started = Instant::now();
            drop(file);
            if started < deadline {
                stop.wait(started.elapsed() * 2);
            }
        }
        for name in newest {
            // A file that cannot be opened is merely freed without a pause.
            if !self.0.contains_key(name)
                && let Ok(file) = File::open(dir.join(name))
            {
                self.0.insert(name.to_owned(), file);
            }
        }
    }

    pub(super) fn close_all(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use rocksdb::DB;

    use super::*;

    #[test]
    fn compacted_files_are_closed_at_the_next_update() {
        let dir = tempfile::TempDir::new().unwrap();
        let db = DB::open_default(dir.path()).unwrap();
        for value in ["1", "2", "3"] {
            db.put("first", value).unwrap();
            db.put("last", value).unwrap();
            db.flush().unwrap();
        }
        let mut held = HeldFiles::default();
        for live_count in [3, 1] {
            held.update(dir.path(), &FileSet::read_all(&db), &StopSignal::default());
            assert_eq!(held.0.len(), live_count);
            assert!(held.0.keys().all(|name| dir.path().join(name).exists()));
            db.compact_range(None::<&str>, None::<&str>);
        }
    }
}
