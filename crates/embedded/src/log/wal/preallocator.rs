//! A background thread that creates and zero-fills the next segment while the current one is in
//! use. It also deletes obsolete segments.
//!
//! When a file grows or one of its blocks is written for the first time, the file system updates
//! its journal, and a sync must wait for that update too. Overwriting zeros that are already on
//! disk avoids this cost. PostgreSQL uses the same technique (`wal_init_zero`). Copy-on-write file
//! systems do not benefit, so segments are not zero-filled on them.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt as _,
    path::PathBuf,
    sync::Arc,
    thread::JoinHandle,
    time::{Duration, Instant},
};

use parking_lot::{Condvar, Mutex};

use super::segment::{FIRST_RECORD, SEGMENT_BYTES, SegmentName};
use crate::{disk::usage::free_bytes_at, limits::ZERO_FILL_FREE_BYTES_MIN};

/// Zeros are written and synced in chunks of this size. A log sync may have to wait for one chunk.
const CHUNK_BYTES: u64 = 1 << 20;
/// The size of each write. Linux may cache a larger write as one unit (a folio), all of which every
/// later append and sync would have to process.
const WRITE_BYTES: usize = 16 << 10;
static ZEROS: [u8; WRITE_BYTES] = [0; WRITE_BYTES];
/// The minimum pause between chunks. Each pause also lasts at least as long as the previous chunk
/// took, so zero-filling uses the disk at most half of the time.
const PAUSE_MIN: Duration = Duration::from_millis(4);

/// A segment file that is ready for appending.
pub(super) struct PreparedSegment {
    pub(super) name: SegmentName,
    pub(super) file: File,
    /// The end of the region that is zero-filled or already allocated to records. Zero-filling
    /// continues from here.
    pub(super) zeros_until: u64,
}

#[derive(Default)]
struct PreallocationState {
    requested: Option<(SegmentName, ZeroFill)>,
    ready: Option<io::Result<PreparedSegment>>,
    /// The writer is waiting for the segment, so zero-filling should stop early.
    is_urgent: bool,
    deletable: Vec<PathBuf>,
    is_stopping: bool,
}

/// Whether a segment is filled with zeros.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ZeroFill {
    Zeros,
    /// Used for large groups, which are limited by disk throughput instead of sync latency.
    /// Zero-filling would only double the bytes written.
    None,
}

impl PreallocationState {
    fn request(&mut self, name: SegmentName, zero_fill: ZeroFill) {
        if self.ready.is_none() {
            self.requested.get_or_insert((name, zero_fill));
        }
    }
}

/// The handle of the preallocation thread.
pub(super) struct Preallocator {
    shared: Arc<(Mutex<PreallocationState>, Condvar)>,
    thread: Option<JoinHandle<()>>,
}

impl Preallocator {
    pub(super) fn start(store: String) -> io::Result<Self> {
        let shared = Arc::<(Mutex<PreallocationState>, Condvar)>::default();
        let run = {
            let shared = Arc::clone(&shared);
            move || while work(&shared, &store) {}
        };
        Ok(Self {
            thread: Some(std::thread::Builder::new().name("log-segments".into()).spawn(run)?),
            shared,
        })
    }

    /// Requests a segment, unless one is already requested or ready.
    pub(super) fn request(&self, name: SegmentName, zero_fill: ZeroFill) {
        self.shared.0.lock().request(name, zero_fill);
        self.shared.1.notify_all();
    }

    /// Waits for the next segment, which may be only partly zero-filled.
    pub(super) fn take(&self, name: SegmentName) -> io::Result<PreparedSegment> {
        let (shared, changed) = &*self.shared;
        let mut work = shared.lock();
        // Discard an earlier failure and try again, because its cause may be gone.
        work.ready = work.ready.take().filter(io::Result::is_ok);
        work.request(name, ZeroFill::None);
        work.is_urgent = true;
        changed.notify_all();
        changed.wait_while(&mut work, |work| work.ready.is_none());
        work.is_urgent = false;
        work.ready.take().unwrap_or_else(|| Err(io::ErrorKind::Other.into()))
    }

    pub(super) fn delete(&self, paths: Vec<PathBuf>) {
        if !paths.is_empty() {
            self.shared.0.lock().deletable.extend(paths);
            self.shared.1.notify_all();
        }
    }
}

impl Drop for Preallocator {
    fn drop(&mut self) {
        self.shared.0.lock().is_stopping = true;
        self.shared.1.notify_all();
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the log preallocation thread panicked");
        }

        // Best effort, because the segment is empty and the next startup would delete it anyway.
        if let Some(Ok(PreparedSegment { name, .. })) = self.shared.0.lock().ready.take() {
            let _ = fs::remove_file(name.path);
        }
    }
}

/// Waits for work and performs it. Returns `false` when the thread should exit.
fn work((shared, changed): &(Mutex<PreallocationState>, Condvar), store: &str) -> bool {
    let mut work = shared.lock();
    changed.wait_while(&mut work, |work| {
        !work.is_stopping
            && work.deletable.is_empty()
            && (work.requested.is_none() || work.ready.is_some())
    });
    let deletable = std::mem::take(&mut work.deletable);
    let requested = work.requested.clone().filter(|_| work.ready.is_none() && !work.is_stopping);
    let keep_running = !work.is_stopping;
    drop(work);
    if let Some((name, zero_fill)) = requested {
        let created = name.create(store).map(|file| {
            let mut prepared = PreparedSegment { name, file, zeros_until: FIRST_RECORD };
            if zero_fill == ZeroFill::Zeros
                && free_bytes_at(&prepared.name.path) >= ZERO_FILL_FREE_BYTES_MIN
            {
                prepared.fill((shared, changed));
            }
            prepared
        });
        let mut work = shared.lock();
        (work.requested, work.ready) = (None, Some(created));
        changed.notify_all();
    }
    for path in deletable {
        let removed = fs::remove_file(&path);
        kvstore_storage::job_health::record("delete obsolete log segments", &removed);
        if let Err(error) = removed {
            tracing::warn!(path = %path.display(), %error, "could not delete an obsolete log file");
        }
    }
    keep_running
}

impl PreparedSegment {
    fn fill(&mut self, (shared, changed): (&Mutex<PreallocationState>, &Condvar)) {
        while self.zeros_until < SEGMENT_BYTES {
            let started = Instant::now();
            if self.add_zeros().and_then(|()| self.file.sync_data()).is_err() {
                // Zeroing is only an optimization. If the disk is full, the next append reports it.
                return;
            }
            let mut work = shared.lock();
            if work.is_urgent || work.is_stopping {
                return;
            }
            changed.wait_for(&mut work, started.elapsed().max(PAUSE_MIN));
        }
    }

    /// Extends the zero-filled region to the next chunk boundary.
    pub(super) fn add_zeros(&mut self) -> io::Result<()> {
        let until = (self.zeros_until + CHUNK_BYTES) / CHUNK_BYTES * CHUNK_BYTES;
        while self.zeros_until < until {
            let zeros = ZEROS.get(self.zeros_until as usize % WRITE_BYTES..).unwrap_or(&ZEROS);
            self.file.write_all_at(zeros, self.zeros_until)?;
            self.zeros_until += zeros.len() as u64;
        }
        Ok(())
    }
}
