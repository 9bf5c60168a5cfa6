//! Preallocation: a thread makes the next segment while the current one is written to, full of zeros, and deletes segments that nobody needs.
//!
//! When a file grows, or a block of it is written for the first time, the file system notes that in its journal, and a sync waits for the
//! note too. Over zeros that are on disk already, a sync is the write of its bytes. PostgreSQL does the same with its segments
//! (`wal_init_zero`). File systems that never write a block again where it is gain nothing by it, and get no zeros.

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

/// Written and synced at once. A sync of the log waits for the piece that is under way.
const CHUNK_BYTES: u64 = 1 << 20;
static ZEROS: [u8; CHUNK_BYTES as usize] = [0; CHUNK_BYTES as usize];
/// Between two pieces, and at least as long as a piece takes: the disk is for others at least half of the time.
const PAUSE_MIN: Duration = Duration::from_millis(4);

/// A file that records can be appended to.
pub(super) struct PreparedSegment {
    pub(super) name: SegmentName,
    pub(super) file: File,
    /// Up to where it holds zeros.
    pub(super) zeros_until: u64,
}

#[derive(Default)]
struct PreallocationState {
    requested: Option<(SegmentName, ZeroFill)>,
    ready: Option<io::Result<PreparedSegment>>,
    /// Somebody waits for the segment: it is handed over as it is.
    is_urgent: bool,
    deletable: Vec<PathBuf>,
    is_stopping: bool,
}

/// Whether a segment is filled with zeros.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ZeroFill {
    Zeros,
    /// Large groups wait for the disk's rate and not for its answers, and would only be written twice.
    None,
}

impl PreallocationState {
    fn request(&mut self, name: SegmentName, zero_fill: ZeroFill) {
        if self.ready.is_none() {
            self.requested.get_or_insert((name, zero_fill));
        }
    }
}

/// The thread's handle.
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

    /// Has a segment made, unless one is made already.
    pub(super) fn request(&self, name: SegmentName, zero_fill: ZeroFill) {
        self.shared.0.lock().request(name, zero_fill);
        self.shared.1.notify_all();
    }

    /// Waits for the next segment. One that is not full of zeros yet will do.
    pub(super) fn take(&self, name: SegmentName) -> io::Result<PreparedSegment> {
        let (shared, changed) = &*self.shared;
        let mut work = shared.lock();
        // A failure of some time ago says nothing.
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
            tracing::error!("the thread that makes log files panicked");
        }
        // It holds nothing, and the next start would remove it.
        if let Some(Ok(PreparedSegment { name, .. })) = self.shared.0.lock().ready.take() {
            let _ = fs::remove_file(name.path);
        }
    }
}

/// Does one piece of work. `false` once there will be none.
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
            if zero_fill == ZeroFill::Zeros {
                prepared.fill((shared, changed));
            }
            prepared
        });
        let mut work = shared.lock();
        (work.requested, work.ready) = (None, Some(created));
        changed.notify_all();
    }
    for path in deletable {
        if let Err(error) = fs::remove_file(&path) {
            tracing::warn!(path = %path.display(), %error, "a log file that is not needed could not be removed");
        }
    }
    keep_running
}

impl PreparedSegment {
    fn fill(&mut self, (shared, changed): (&Mutex<PreallocationState>, &Condvar)) {
        while self.zeros_until < SEGMENT_BYTES {
            let started = Instant::now();
            if self.add_zeros().and_then(|()| self.file.sync_data()).is_err() {
                // Nothing depends on zeros. If the disk is full, the next record will meet it.
                return;
            }
            let mut work = shared.lock();
            if work.is_urgent || work.is_stopping {
                return;
            }
            changed.wait_for(&mut work, started.elapsed().max(PAUSE_MIN));
        }
    }

    /// Writes a piece of zeros behind those that are there.
    pub(super) fn add_zeros(&mut self) -> io::Result<()> {
        let until = (self.zeros_until + CHUNK_BYTES) / CHUNK_BYTES * CHUNK_BYTES;
        let zeros = usize::try_from(until - self.zeros_until)
            .ok()
            .and_then(|count| ZEROS.get(..count))
            .unwrap_or(&ZEROS);
        self.file.write_all_at(zeros, self.zeros_until)?;
        self.zeros_until = until;
        Ok(())
    }
}
