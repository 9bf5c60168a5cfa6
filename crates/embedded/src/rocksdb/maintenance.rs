//! The threads that measure a database's working space, reclaim its deleted data and build its key
//! filter. They are separate because a manual compaction or a scan can take minutes.
//!
//! - `working-space` measures the free disk space that compactions need (the *working space*), and
//!   updates the write throttle and the block cache's needs.
//! - `reclaimer` runs requested compactions and periodic *rounds*. A round compacts away deleted
//!   rows, and may *relocate* live values out of old blob files so that those files can be deleted.
//! - `key-filter` rebuilds the Bloom filter over all keys when that is worth a scan.
//!
//! All three threads use the `Reclaimer`, because it holds the database and the stop signal.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    thread::{Builder, JoinHandle},
    time::{Duration, Instant},
};

use kvstore_storage::{CompactionError, CompactionReporter};
use rocksdb::{DB, Error};

use super::{
    backpressure::CompactionThrottle,
    block_cache::BlockCache,
    column_families::{BLOB_BYTES, VALUES, property},
    corruption::CorruptionState,
    damage::KnownDamage,
    file_set::FileSet,
    key_filter::KeyFilter,
    options::{BLOB_BYTES_MIN, SharedResources},
    reclaim::{Reclaimer, Urgency},
    working_space::WorkingSpace,
};
use crate::{
    data_dir::data_directory::DataDirectory,
    limits::{
        DELETED_VALUE_SAMPLES_MAX, IDLE_WRITE_BYTES_PER_SECOND_MAX, RESERVE_GROWTH_FREE_BYTES_MIN,
    },
    tables::layout::EntryRecord,
    write_back::write_set::WriteSet,
};

const TICK: Duration = Duration::from_millis(250);
/// The time between two searches for garbage, and the shorter time while space is low.
const ROUND: Duration = Duration::from_secs(10);
const URGENT_ROUND: Duration = Duration::from_secs(1);

pub(super) struct Maintenance {
    reclaimer: Arc<Reclaimer>,
    /// The bytes written since the last round.
    written_bytes: Arc<AtomicU64>,
    throttle: Arc<CompactionThrottle>,
    requests: mpsc::Sender<CompactionReporter>,
    threads: Vec<JoinHandle<()>>,
}

impl Maintenance {
    pub(super) fn start(
        db: &Arc<DB>,
        space: WorkingSpace,
        damage: KnownDamage,
        corruption: &Arc<CorruptionState>,
        directory: &DataDirectory,
        key_filter: &Arc<KeyFilter>,
        resources: &Arc<SharedResources>,
    ) -> io::Result<Self> {
        space.update(db, &damage);

        let deleted_blob_bytes = estimate_deleted_blob_bytes(db);
        let reclaimer = Arc::new(Reclaimer {
            db: Arc::clone(db),
            space,
            damage,
            corruption: Arc::clone(corruption),
            owner: directory.owner(),
            root: directory.root().to_owned(),
            checkpoints: directory.checkpoints(),
            deleted_blob_bytes: deleted_blob_bytes.into(),
            stop: Default::default(),
        });
        let (requests, received) = mpsc::channel();
        let mut maintenance = Self {
            reclaimer,
            written_bytes: Arc::default(),
            throttle: Arc::default(),
            requests,
            threads: Vec::new(),
        };

        let throttle = Arc::clone(&maintenance.throttle);
        let resources = Arc::clone(resources);
        maintenance.spawn("working-space", move |reclaimer| {
            measure(reclaimer, &throttle, &resources.block_cache)
        })?;

        let written_bytes = Arc::clone(&maintenance.written_bytes);
        maintenance
            .spawn("reclaimer", move |reclaimer| reclaim(reclaimer, &written_bytes, &received))?;

        let key_filter = Arc::clone(key_filter);
        maintenance
            .spawn("key-filter", move |reclaimer| refresh_key_filter(reclaimer, &key_filter))?;
        Ok(maintenance)
    }

    fn spawn(
        &mut self,
        name: &str,
        work: impl FnOnce(&Reclaimer) + Send + 'static,
    ) -> io::Result<()> {
        let reclaimer = Arc::clone(&self.reclaimer);
        let thread = Builder::new().name(name.into()).spawn(move || work(&reclaimer))?;
        self.threads.push(thread);
        Ok(())
    }

    pub(super) fn space(&self) -> &WorkingSpace {
        &self.reclaimer.space
    }

    pub(super) fn throttle(&self) -> &CompactionThrottle {
        &self.throttle
    }

    pub(super) fn damage(&self) -> Option<String> {
        self.reclaimer.damage.description()
    }

    /// See [`Reclaimer::record_damage`].
    pub(super) fn record_damage(&self, error: &Error, value_key: Option<&[u8]>) {
        self.reclaimer.record_damage(error, value_key);
    }

    pub(super) fn request(&self, reporter: CompactionReporter) {
        // If the thread has exited, dropping the reporter reports an interruption.
        let _ = self.requests.send(reporter);
    }

    /// Estimates the size of the blobs that `changes` is about to delete. The log does not record
    /// their sizes, so this looks up a sample of the entries.
    pub(super) fn blob_bytes_deleted_by(&self, changes: &WriteSet) -> u64 {
        let db = &self.reclaimer.db;
        let count = changes.replaced_large_values().count();
        if count == 0 || property(db, VALUES, BLOB_BYTES) == 0 {
            return 0;
        }

        // Only every `stride`-th key is looked up, so each sample stands for `stride` values.
        let stride = count.div_ceil(DELETED_VALUE_SAMPLES_MAX);
        let lengths = changes.replaced_large_values().step_by(stride).filter_map(|key| {
            let stored = db.get_pinned(key.as_bytes()).ok()??;
            Some(EntryRecord::decode(&stored).ok()?.header.value_len)
        });
        lengths.filter(|length| *length >= BLOB_BYTES_MIN).sum::<u64>() * stride as u64
    }

    pub(super) fn record_write(&self, bytes: u64, deleted_blob_bytes: u64) {
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.throttle.add(bytes);
        self.reclaimer.deleted_blob_bytes.fetch_add(deleted_blob_bytes, Ordering::Relaxed);
    }
}

impl Drop for Maintenance {
    fn drop(&mut self) {
        self.reclaimer.stop.stop();
        // This ends a manual compaction. The database is about to be closed anyway.
        let wait_until_done = false;
        self.reclaimer.db.cancel_all_background_work(wait_until_done);

        let mut has_panicked = false;
        for thread in self.threads.drain(..) {
            has_panicked |= thread.join().is_err();
        }
        if has_panicked {
            tracing::error!("a maintenance thread of the storage engine panicked");
        }
    }
}

/// Estimates the blob space that deletions before this startup will free. The sizes of those values
/// are unknown, so this assumes that each tombstone frees one blob file of average size. The
/// estimate cannot exceed all blob files together.
fn estimate_deleted_blob_bytes(db: &DB) -> u64 {
    let values = FileSet::read(db, VALUES);
    let blob_files = values.blobs.len().max(1) as u64;
    let average_file_bytes = values.live_blob_bytes() / blob_files;
    average_file_bytes * values.tombstones().min(blob_files)
}

/// Runs the thread that measures the working space, the write throttle and the block cache's needs.
fn measure(
    Reclaimer { db, space, damage, stop, .. }: &Reclaimer,
    throttle: &CompactionThrottle,
    block_cache: &BlockCache,
) {
    let mut pause = TICK;
    while stop.wait(pause) {
        let started = Instant::now();
        space.update(db, damage);
        throttle.measure(db, space.backlog_percent());
        block_cache.measure_metadata(db);

        // Listing the files of a large database takes a while, so slow measurements are repeated
        // less often.
        pause = (started.elapsed() * 20).clamp(TICK, 8 * TICK);
    }
}

/// Runs the thread that reclaims the space of deleted data, on request and in periodic rounds.
fn reclaim(
    reclaimer: &Reclaimer,
    written_bytes: &AtomicU64,
    requests: &mpsc::Receiver<CompactionReporter>,
) {
    let mut last_round = Instant::now();
    // A round relocates at most one batch of blobs, so the next round then starts without a pause.
    let mut has_relocated = false;
    let mut had_room = true;

    while reclaimer.stop.wait(TICK) {
        if let Ok(reporter) = requests.try_recv() {
            let result = reclaimer.run_fully(&reporter);
            reporter.finish(result);
        }

        // Space is low below twice the threshold at which the store rejects new data.
        let is_low_on_space = reclaimer.space.free_bytes() / 2 < reclaimer.space.threshold_bytes();
        let interval = if is_low_on_space { URGENT_ROUND } else { ROUND };
        let elapsed = last_round.elapsed();
        if !has_relocated && elapsed < interval {
            continue;
        }

        last_round = Instant::now();
        let write_rate = written_bytes.swap(0, Ordering::Relaxed) / elapsed.as_secs().max(1);
        let result = reclaimer.run_round(urgency(is_low_on_space, write_rate));
        // A successful round returns whether it has relocated any blobs.
        has_relocated = result == Ok(true);
        record_round_health(&result);

        let has_room = result != Err(CompactionError::NoRoom);
        if !has_room {
            // Give up the file that reserves disk space, because only a compaction can free more.
            reclaimer.release_reserve_below(RESERVE_GROWTH_FREE_BYTES_MIN);
        }
        if had_room && !has_room {
            tracing::warn!("{}", CompactionError::NoRoom);
        }
        had_room = has_room;
    }
}

const fn urgency(is_low_on_space: bool, written_bytes_per_second: u64) -> Urgency {
    if is_low_on_space {
        Urgency::LowOnSpace
    } else if written_bytes_per_second <= IDLE_WRITE_BYTES_PER_SECOND_MAX {
        Urgency::Idle
    } else {
        Urgency::Busy
    }
}

/// Reports a success or a failure to the health check. Low space and corruption have their own
/// reports, and the other errors are temporary.
fn record_round_health(result: &Result<bool, CompactionError>) {
    if matches!(result, Ok(_) | Err(CompactionError::Failed(_))) {
        kvstore_storage::job_health::record("reclaim the space of deleted data", result);
    }
}

fn refresh_key_filter(reclaimer: &Reclaimer, key_filter: &KeyFilter) {
    while reclaimer.stop.wait(TICK) {
        if let Err(error) = key_filter.refresh(&reclaimer.db, &reclaimer.stop) {
            tracing::warn!(%error, "could not read all keys, so writes of new keys stay slower");
            reclaimer.record_damage(&error, None);
        }
    }
}
