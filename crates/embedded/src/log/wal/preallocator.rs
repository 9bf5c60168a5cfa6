//! A background thread that creates and zero-fills the next segment while the current one is in
//! use, which makes later syncs faster. It also deletes obsolete segments.
//!
//! The log's writer calls `request` well before it needs the next segment, and `take` once it does.
//! At most one segment is being prepared or ready at a time.

use std::{
    fs, io,
    path::PathBuf,
    sync::Arc,
    thread::JoinHandle,
    time::{Duration, Instant},
};

use parking_lot::{Condvar, Mutex};

use super::{prepared_segment::PreparedSegment, segment::SegmentName};
use crate::{
    disk::usage::free_bytes_at,
    limits::{SEGMENT_BYTES, ZERO_FILL_FREE_BYTES_MIN},
};

/// The minimum pause between chunks. Each pause also lasts at least as long as the previous chunk
/// took, so zero-filling uses the disk at most half of the time.
const PAUSE_MIN: Duration = Duration::from_millis(4);

/// The state that the writer and the preallocation thread share.
#[derive(Default)]
struct Shared {
    state: Mutex<PreallocationState>,
    changed: Condvar,
}

#[derive(Default)]
struct PreallocationState {
    next: NextSegment,
    /// The writer is waiting for the segment, so zero-filling should stop early.
    is_urgent: bool,
    deletable: Vec<PathBuf>,
    is_stopping: bool,
}

#[derive(Default)]
enum NextSegment {
    #[default]
    NotRequested,
    /// The segment is waiting for the thread or being prepared.
    Requested(SegmentRequest),
    Ready(io::Result<PreparedSegment>),
}

#[derive(Clone)]
struct SegmentRequest {
    name: SegmentName,
    zero_fill: ZeroFill,
}

/// Whether a segment is filled with zeros.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ZeroFill {
    Zeros,
    /// Used for large groups, which are limited by disk throughput instead of sync latency.
    /// Zero-filling would only double the bytes written.
    None,
}

impl NextSegment {
    /// Requests a segment, unless one is already requested or ready.
    fn request(&mut self, name: SegmentName, zero_fill: ZeroFill) {
        if matches!(self, Self::NotRequested) {
            *self = Self::Requested(SegmentRequest { name, zero_fill });
        }
    }

    fn take_if_ready(&mut self) -> Option<io::Result<PreparedSegment>> {
        match std::mem::take(self) {
            Self::Ready(result) => Some(result),
            not_ready => {
                *self = not_ready;
                None
            }
        }
    }
}

impl PreallocationState {
    /// Returns the segment that the thread should create now, if any.
    const fn pending_request(&self) -> Option<&SegmentRequest> {
        match &self.next {
            NextSegment::Requested(request) if !self.is_stopping => Some(request),
            _ => None,
        }
    }

    const fn has_work(&self) -> bool {
        self.is_stopping || !self.deletable.is_empty() || self.pending_request().is_some()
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
        self.shared.state.lock().next.request(name, zero_fill);
        self.shared.changed.notify_all();
    }

    /// Waits for the next segment, which may be only partly zero-filled.
    ///
    /// `name` is ignored if a segment is already requested or ready. That one has the same name,
    /// because the writer only asks for the successor of its current segment.
    pub(super) fn take(&self, name: SegmentName) -> io::Result<PreparedSegment> {
        let mut state = self.shared.state.lock();
        // Discard an earlier failure and try again, because its cause may be gone.
        if matches!(state.next, NextSegment::Ready(Err(_))) {
            state.next = NextSegment::NotRequested;
        }

        state.next.request(name, ZeroFill::None);
        state.is_urgent = true;
        self.shared.changed.notify_all();

        loop {
            if let Some(prepared) = state.next.take_if_ready() {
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
        let unused = self.shared.state.lock().next.take_if_ready();
        if let Some(Ok(PreparedSegment { name, .. })) = unused {
            let _ = fs::remove_file(name.path);
        }
    }
}

/// Creates and deletes segments on request until the preallocator is dropped.
fn run(shared: &Shared, store: &str) {
    loop {
        let mut state = shared.state.lock();
        shared.changed.wait_while(&mut state, |state| !state.has_work());
        let deletable = std::mem::take(&mut state.deletable);
        let request = state.pending_request().cloned();
        let is_stopping = state.is_stopping;
        drop(state);

        if let Some(request) = request {
            let prepared = prepare_segment(request, store, shared);
            let mut state = shared.state.lock();
            state.next = NextSegment::Ready(prepared);
            shared.changed.notify_all();
        }

        delete_segments(deletable);
        if is_stopping {
            return;
        }
    }
}

fn prepare_segment(
    request: SegmentRequest,
    store: &str,
    shared: &Shared,
) -> io::Result<PreparedSegment> {
    let mut segment = PreparedSegment::create(request.name, store)?;
    if request.zero_fill == ZeroFill::Zeros
        && free_bytes_at(&segment.name.path) >= ZERO_FILL_FREE_BYTES_MIN
    {
        fill_with_zeros(&mut segment, shared);
    }
    Ok(segment)
}

/// Fills the segment with zeros, one chunk at a time. Stops early if the writer is waiting for the
/// segment or the log is closing.
fn fill_with_zeros(segment: &mut PreparedSegment, shared: &Shared) {
    while segment.zeros_until < SEGMENT_BYTES {
        let started = Instant::now();
        let written = segment.add_zeros().and_then(|()| segment.file.sync_data());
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

fn delete_segments(paths: Vec<PathBuf>) {
    for path in paths {
        let removed = fs::remove_file(&path);
        kvstore_storage::job_health::record("delete obsolete log segments", &removed);
        if let Err(error) = removed {
            tracing::warn!(path = %path.display(), %error, "could not delete an obsolete log file");
        }
    }
}
