//! A background thread that creates and zero-fills the next segment while the current one is in
//! use. It also deletes obsolete segments.
//!
//! When a file grows or one of its blocks is written for the first time, the file system updates
//! its journal, and a sync must wait for that update too. Overwriting zeros that are already on
//! disk avoids this cost. PostgreSQL uses the same technique (`wal_init_zero`). Copy-on-write file
//! systems do not benefit, so segments are not zero-filled on them.
//!
//! At most one segment is being prepared or ready at a time:
//!
//! 1. The writer calls `request`, which sets `requested`.
//! 2. The thread creates and fills the file, and then replaces `requested` with `ready`.
//! 3. The writer calls `take`, which cuts the filling short, waits for `ready` and clears it.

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

/// The state that the writer and the preallocation thread share.
#[derive(Default)]
struct Shared {
    state: Mutex<PreallocationState>,
    changed: Condvar,
}

#[derive(Clone)]
struct SegmentRequest {
    name: SegmentName,
    zero_fill: ZeroFill,
}

#[derive(Default)]
struct PreallocationState {
    /// The segment that is waiting for the thread or being prepared. It stays set until the result
    /// is in `ready`, so that the same segment is not requested twice.
    requested: Option<SegmentRequest>,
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
        if self.ready.is_none() && self.requested.is_none() {
            self.requested = Some(SegmentRequest { name, zero_fill });
        }
    }

    /// Returns the segment that the thread should create now, if any.
    fn pending_request(&self) -> Option<&SegmentRequest> {
        if self.ready.is_some() || self.is_stopping {
            return None;
        }
        self.requested.as_ref()
    }

    fn is_idle(&self) -> bool {
        !self.is_stopping && self.deletable.is_empty() && self.pending_request().is_none()
    }
}

/// The handle of the preallocation thread.
pub(super) struct Preallocator {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Preallocator {
    pub(super) fn start(store: String) -> io::Result<Self> {
        let shared = Arc::<Shared>::default();
        let thread_shared = Arc::clone(&shared);
        let thread = std::thread::Builder::new()
            .name("log-segments".into())
            .spawn(move || run(&thread_shared, &store))?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Requests a segment, unless one is already requested or ready.
    pub(super) fn request(&self, name: SegmentName, zero_fill: ZeroFill) {
        self.shared.state.lock().request(name, zero_fill);
        self.shared.changed.notify_all();
    }

    /// Waits for the next segment, which may be only partly zero-filled.
    ///
    /// `name` is ignored if a segment is already requested or ready. That one has the same name,
    /// because the writer only asks for the successor of its current segment.
    pub(super) fn take(&self, name: SegmentName) -> io::Result<PreparedSegment> {
        let mut state = self.shared.state.lock();
        // Discard an earlier failure and try again, because its cause may be gone.
        if matches!(state.ready, Some(Err(_))) {
            state.ready = None;
        }

        state.request(name, ZeroFill::None);
        state.is_urgent = true;
        self.shared.changed.notify_all();

        loop {
            if let Some(prepared) = state.ready.take() {
                state.is_urgent = false;
                return prepared;
            }
            self.shared.changed.wait(&mut state);
        }
    }

    pub(super) fn delete(&self, paths: Vec<PathBuf>) {
        if !paths.is_empty() {
            self.shared.state.lock().deletable.extend(paths);
            self.shared.changed.notify_all();
        }
    }
}

impl Drop for Preallocator {
    fn drop(&mut self) {
        self.shared.state.lock().is_stopping = true;
        self.shared.changed.notify_all();
        if let Some(thread) = self.thread.take() {
            let has_panicked = thread.join().is_err();
            if has_panicked {
                tracing::error!("the log preallocation thread panicked");
            }
        }

        // Delete a segment that was prepared but never used. This is best effort, because the next
        // startup would delete the empty segment anyway.
        let unused = self.shared.state.lock().ready.take();
        if let Some(Ok(PreparedSegment { name, .. })) = unused {
            let _ = fs::remove_file(name.path);
        }
    }
}

/// Creates and deletes segments on request until the preallocator is dropped.
fn run(shared: &Shared, store: &str) {
    loop {
        let mut state = shared.state.lock();
        shared.changed.wait_while(&mut state, |state| state.is_idle());
        let deletable = std::mem::take(&mut state.deletable);
        let request = state.pending_request().cloned();
        let is_stopping = state.is_stopping;
        drop(state);

        if let Some(request) = request {
            let prepared = prepare_segment(request, store, shared);
            let mut state = shared.state.lock();
            state.requested = None;
            state.ready = Some(prepared);
            shared.changed.notify_all();
        }

        delete_segments(deletable);
        if is_stopping {
            return;
        }
    }
}

fn prepare_segment(
    SegmentRequest { name, zero_fill }: SegmentRequest,
    store: &str,
    shared: &Shared,
) -> io::Result<PreparedSegment> {
    let file = name.create(store)?;
    let mut prepared = PreparedSegment { name, file, zeros_until: FIRST_RECORD };

    if zero_fill == ZeroFill::Zeros
        && free_bytes_at(&prepared.name.path) >= ZERO_FILL_FREE_BYTES_MIN
    {
        prepared.fill(shared);
    }
    Ok(prepared)
}

fn delete_segments(paths: Vec<PathBuf>) {
    for path in paths {
        let removed = fs::remove_file(&path);
        kvstore_storage::job_health::record("delete obsolete log segments", &removed);
        if let Err(error) = removed {
            tracing::warn!(path = %path.display(), %error, "could not delete an obsolete log file");
        }
    }
}

impl PreparedSegment {
    /// Fills the segment with zeros, one chunk at a time. Stops early if the writer is waiting for
    /// the segment or the log is closing.
    fn fill(&mut self, shared: &Shared) {
        while self.zeros_until < SEGMENT_BYTES {
            let started = Instant::now();
            let written = self.add_zeros().and_then(|()| self.file.sync_data());
            if written.is_err() {
                // Zeroing is only an optimization. If the disk is full, the next append reports it.
                return;
            }

            let mut state = shared.state.lock();
            if state.is_urgent || state.is_stopping {
                return;
            }
            shared.changed.wait_for(&mut state, started.elapsed().max(PAUSE_MIN));
        }
    }

    /// Extends the zero-filled region to the next chunk boundary.
    pub(super) fn add_zeros(&mut self) -> io::Result<()> {
        let until = (self.zeros_until + 1).next_multiple_of(CHUNK_BYTES);
        while self.zeros_until < until {
            // Each write ends at a multiple of `WRITE_BYTES`, so the first one may be shorter.
            let (_, zeros) = ZEROS.split_at(self.zeros_until as usize % WRITE_BYTES);
            self.file.write_all_at(zeros, self.zeros_until)?;
            self.zeros_until += zeros.len() as u64;
        }
        Ok(())
    }
}
