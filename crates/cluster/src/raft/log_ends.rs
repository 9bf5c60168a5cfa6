//! Tracks the *log end* of each member including this node, which is the last committed entry that
//! the member is known to have had on disk. A member's log can only end before that entry if its
//! disk was restored from an older image.
//!
//! The file `LOG_ENDS` preserves these positions across restarts, with one line per member that
//! contains the ID, term and index. The positions are only lower bounds, so the file is not synced
//! and may be missing.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;

use super::state_machine::Raft;
use crate::raft_types::{LogId, log_id};

pub(crate) struct LogEnds {
    ends: Mutex<BTreeMap<u64, LogId>>,
    /// The last saved contents of the file. The lock is held while the file is written.
    saved: Mutex<String>,
    file: PathBuf,
}

impl LogEnds {
    pub(crate) fn open(root: &Path) -> Self {
        let file = root.join("LOG_ENDS");
        let text = fs::read_to_string(&file).unwrap_or_default();
        let ends = text.split_inclusive('\n').filter_map(parse_line).collect();
        Self { ends: Mutex::new(ends), saved: Mutex::new(text), file }
    }

    pub(crate) fn get(&self, id: u64) -> Option<LogId> {
        self.ends.lock().get(&id).copied()
    }

    pub(crate) fn advance(&self, id: u64, end: Option<LogId>) {
        if let Some(end) = end {
            self.ends.lock().entry(id).and_modify(|known| *known = end.max(*known)).or_insert(end);
        }
    }

    /// Writes the file if anything has changed. This function blocks. If it fails, the next call
    /// tries again.
    pub(crate) fn save(&self) {
        let mut saved = self.saved.lock();
        let text: String = self
            .ends
            .lock()
            .iter()
            .map(|(id, end)| format!("{id:016x} {} {}\n", end.leader_id.term, end.index))
            .collect();

        let new = self.file.with_extension("new");
        let result = if text == *saved {
            Ok(())
        } else {
            fs::write(&new, &text).and_then(|()| fs::rename(&new, &self.file))
        };

        kvstore_storage::job_health::record("save the log positions of the cluster nodes", &result);
        if result.is_ok() {
            *saved = text;
        }
    }
}

/// Returns the last committed entry that this node has on disk. Returns `None` while the last
/// committed entry and the last flushed entry have different terms, because the disk may then
/// still hold entries that a new leader has overwritten.
pub(crate) fn last_durable_entry(raft: &Raft) -> Option<LogId> {
    let committed = raft.metrics().borrow_watched().local_committed?;
    let flushed = raft.watch_log_progress().get()?.last_log_id?;
    (flushed.leader_id == committed.leader_id).then(|| flushed.min(committed))
}

/// Parses the ID and the log end of one member. Returns `None` for an incomplete or invalid line,
/// which a crash can leave behind because the file is not synced.
fn parse_line(line: &str) -> Option<(u64, LogId)> {
    let fields: Vec<_> = line.strip_suffix('\n')?.split(' ').collect();
    let [id, term, index] = fields.try_into().ok()?;

    let id = u64::from_str_radix(id, 16).ok()?;
    Some((id, log_id(term.parse().ok()?, index.parse().ok()?)))
}
