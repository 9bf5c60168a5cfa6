//! `RaftLog`: the log that the nodes of a cluster share, in the form of the write-ahead log (`../embedded/log/wal/`).
//!
//! All that is appended while a sync runs becomes one record with one sync of its own. So one record at most is not on disk yet, and recovery
//! is that of a single node.
//!
//! ```text
//! heads   format (3), vote, commit index; then steps
//! step    log id of the entry before, count, index of the first, entries
//! values  those of all entries, one after the other
//! ```
//!
//! A step says: the log is what it was up to the entry before, then these. Appending, truncating, a vote (no entries) and going on after a
//! snapshot (the entry before lies past the end) are all that. Vote and commit index are in each record, so deleting old files never loses them.

mod contents;
mod files;
mod step;
mod storage;
#[cfg(test)]
mod tests;

use std::{
    io,
    path::Path,
    sync::{Arc, Weak},
    time::Duration,
};

use kvstore_types::encoding::Writer as _;
use openraft::impls::leader_id_std::LeaderId;
use parking_lot::{Condvar, Mutex};

use self::{
    contents::Contents,
    files::Files,
    step::{FORMAT, Step, after},
};
use super::{
    codec,
    raft_types::{LogId, Vote},
};
use crate::{
    config::ChangesKept,
    log::wal::{
        AppendError, LogFigures, LogReader, RecordId, Recovery, WriteAheadLog,
        mark::{AppliedPosition, HighWaterMark, Marked},
    },
    mutant,
};

/// While the disk is full, an append is tried again after so long.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(1);

/// A node's copy of the log.
#[derive(Clone)]
pub(crate) struct RaftLog {
    shared: Arc<Shared>,
    /// Ends the thread with the last handle.
    _end: Arc<End>,
}

struct Shared {
    contents: Mutex<Contents>,
    changed: Condvar,
    files: Files,
    figures: Arc<LogFigures>,
    changes_kept: ChangesKept,
}

struct End(Weak<Shared>);

impl Drop for End {
    fn drop(&mut self) {
        if let Some(shared) = self.0.upgrade() {
            shared.contents.lock().is_stopping = true;
            shared.changed.notify_all();
        }
    }
}

/// Finds out whether a log is whole, and where it ends. A node that has forgotten an entry or its vote would break what the others rest on: unlike
/// a single node, it must not start.
fn examine(dir: &Path, identity: &str) -> io::Result<(Recovery, AppliedPosition)> {
    let recovery = Recovery::read_all(dir, identity)?;
    let damaged = |reason: String| io::Error::new(io::ErrorKind::InvalidData, reason);
    if let Some(damage) = recovery.damage().filter(|damage| damage.is_followed) {
        return Err(damaged(damage.to_string()));
    }
    let (last, _) = recovery.last();
    let reached = AppliedPosition { record: last.number, ..AppliedPosition::default() };
    match Marked::read(dir, identity, dir) {
        Ok(marked) if marked.lost_until(reached).is_some() => {
            Err(damaged("it ends before what this node has told the others that it keeps".to_owned()))
        }
        Err(reason) if last.number > 0 => Err(damaged(reason)),
        _ => Ok((recovery, reached)),
    }
}

/// Reads the log in a directory that no process uses, and changes nothing. Gives the number of its entries. `applied` is the last entry that is in
/// tables.
///
/// # Errors
/// It is damaged, can't be read, or begins after what is in tables.
pub(crate) fn check(dir: &Path, identity: &str, applied: Option<&LogId>) -> io::Result<u64> {
    examine(dir, identity)?;
    let contents = Contents::read(&Files::new(LogReader::new(dir, identity)), None)?;
    let (first, end) = contents.range();
    if first > after(applied) {
        let reason = format!("it begins with entry {first}, and the data end before entry {}", after(applied));
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    Ok(end - first)
}

impl RaftLog {
    /// Opens the log in a directory. Entries up to `applied` are not read into memory.
    ///
    /// # Errors
    /// It is damaged, or can't be read.
    pub(crate) fn open(dir: &Path, identity: &str, applied: Option<&LogId>, changes_kept: ChangesKept) -> io::Result<Self> {
        let (recovery, reached) = examine(dir, identity)?;
        recovery.cut(&dir.join("damaged"))?;
        let wal = WriteAheadLog::begin(dir, identity, &recovery)?;
        let mark = HighWaterMark::begin(dir, identity, dir, reached)?;
        let files = Files::new(wal.reader());
        let mut contents = Contents::read(&files, applied)?;
        if mutant::is("resumes-without-its-vote") {
            contents.vote = None;
        }
        let shared =
            Arc::new(Shared { contents: Mutex::new(contents), changed: Condvar::new(), files, figures: wal.figures(), changes_kept });
        let end = Arc::new(End(Arc::downgrade(&shared)));
        let run = {
            let shared = Arc::clone(&shared);
            move || shared.write(wal, &mark)
        };
        std::thread::Builder::new().name("raft-log".into()).spawn(run)?;
        Ok(Self { shared, _end: end })
    }

    /// Whether nothing was ever written to it.
    pub(crate) fn is_new(&self) -> bool {
        let contents = self.shared.contents.lock();
        contents.vote.is_none() && contents.last.is_none()
    }

    /// Has the log go on after what a state has already, with this node as the leader.
    pub(crate) fn begin_after(&self, last: LogId, node: u64) {
        let mut contents = self.shared.contents.lock();
        contents.vote = Some(Vote { leader_id: LeaderId { term: last.leader_id.term, voted_for: node }, committed: true });
        contents.begin_after(Some(last));
        contents.queue.push(Step { previous: Some(last), entries: Vec::new(), flushed: None });
        self.shared.changed.notify_all();
    }

    /// The index after the last entry that was known to be committed.
    pub(crate) fn committed_end(&self) -> u64 {
        let contents = self.shared.contents.lock();
        after(contents.committed.min(contents.last).as_ref())
    }

    /// Its figures, without a wait for an append.
    pub(crate) fn figures(&self) -> &LogFigures {
        &self.shared.figures
    }

    /// Whether the disk had no room for the last append.
    pub(crate) fn is_full(&self) -> bool {
        self.shared.contents.lock().is_full
    }
}

impl Shared {
    /// The log's thread: writes what was queued meanwhile, with one sync, until the log is closed.
    fn write(&self, mut wal: WriteAheadLog, mark: &HighWaterMark) {
        let mut heads = Vec::new();
        while let Some(mut steps) = self.next_steps(&mut heads) {
            let place = wal.end();
            if mutant::is("acknowledges-before-sync") {
                steps.iter_mut().filter_map(|step| step.flushed.take()).for_each(|flushed| flushed.io_completed(Ok(())));
                std::thread::park_timeout(Duration::from_millis(20));
            }
            match self.append(&mut wal, &heads, &steps) {
                Ok(id) => {
                    mark.note(AppliedPosition { record: id.number, ..AppliedPosition::default() });
                    let purge = self.contents.lock().written(&steps, place, id.number);
                    if let Some(number) = purge {
                        wal.purge(number, &self.changes_kept, 0);
                    }
                    steps.into_iter().filter_map(|step| step.flushed).for_each(|flushed| flushed.io_completed(Ok(())));
                }
                Err(error) => {
                    tracing::error!(%error, "the cluster's log can't be written");
                    let failed = || io::Error::other(error.to_string());
                    steps.into_iter().filter_map(|step| step.flushed).for_each(|flushed| flushed.io_completed(Err(failed())));
                    return;
                }
            }
        }
    }

    fn append(&self, wal: &mut WriteAheadLog, heads: &[u8], steps: &[Step]) -> Result<RecordId, AppendError> {
        let values = steps.iter().flat_map(|step| step.entries.iter().flat_map(codec::values));
        loop {
            match wal.append(heads, values.clone()) {
                // An error would end this node's part in the cluster for good; and deletes need the log too.
                Err(AppendError::NoRoom(error)) if self.waits_for_room(&error) => {}
                written => return written,
            }
        }
    }

    /// Waits for something to write, and encodes it.
    fn next_steps(&self, heads: &mut Vec<u8>) -> Option<Vec<Step>> {
        let mut contents = self.contents.lock();
        self.changed.wait_while(&mut contents, |contents| contents.queue.is_empty() && !contents.is_stopping);
        if contents.queue.is_empty() {
            return None;
        }
        let steps = std::mem::take(&mut contents.queue);
        heads.clear();
        heads.push(FORMAT);
        codec::put_vote(heads, contents.vote.as_ref());
        codec::put_log_id(heads, contents.committed.as_ref());
        drop(contents);
        for step in &steps {
            codec::put_log_id(heads, step.previous.as_ref());
            heads.put_varint(step.entries.len() as u64);
            heads.put_varint(step.entries.first().map_or(0, |entry| entry.log_id.index));
            step.entries.iter().for_each(|entry| codec::put_entry(heads, entry));
        }
        Some(steps)
    }

    /// `false` once the log is closed.
    fn waits_for_room(&self, error: &io::Error) -> bool {
        let mut contents = self.contents.lock();
        if !contents.is_stopping && !std::mem::replace(&mut contents.is_full, true) {
            tracing::error!(%error, "the disk has no room for the cluster's log: this node takes nothing until there is some");
        }
        if !contents.is_stopping {
            self.changed.wait_for(&mut contents, FULL_DISK_PAUSE);
        }
        !contents.is_stopping
    }
}
