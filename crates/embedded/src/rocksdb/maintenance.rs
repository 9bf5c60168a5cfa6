//! The threads that measure a database's working space, reclaim its deleted data and build its key
//! filter. They are separate because a manual compaction or a scan can take minutes.
//!
//! - `working-space` measures the [working space](super::working_space), and updates the write
//!   throttle and the block cache's needs.
//! - `reclaimer` runs requested compactions and periodic [rounds](super::reclaim).
//! - `key-filter` rebuilds the Bloom filter over all keys when that is worth a scan.
//!
//! All three threads use the `Compactor`, because it holds the database and the stop signal.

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

use kvstore_storage::CompactionReporter;
use rocksdb::{DB, Error};

use super::{
    backpressure::compaction_throttle::CompactionThrottle,
    column_families::ENTRIES,
    corruption::{CorruptionState, damage::KnownDamage},
    file_set::FileSet,
    key_filter::KeyFilter,
    options::{SharedResources, block_cache::BlockCache},
    reclaim::{compactor::Compactor, schedule::ReclaimSchedule},
    working_space::WorkingSpace,
};
use crate::data_dir::data_directory::DataDirectory;

/// How often each thread wakes up.
const TICK: Duration = Duration::from_millis(250);

pub(super) struct Maintenance {
    compactor: Arc<Compactor>,
    /// The bytes written since the reclaimer last measured the write rate.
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

        // Nothing shows which of the rows from before this startup have replaced another one.
        let entries = FileSet::read(db, ENTRIES);
        let replaced_entries: u64 =
            entries.tables_that_may_hide_rows().map(|file| file.num_entries).sum();

        let compactor = Arc::new(Compactor {
            db: Arc::clone(db),
            space,
            damage,
            corruption: Arc::clone(corruption),
            owner: directory.owner(),
            root: directory.root().to_owned(),
            checkpoints: directory.checkpoints(),
            replaced_entries: replaced_entries.into(),
            cache_needs_room: false.into(),
            clean_rounds: AtomicU64::new(0),
            stop: Default::default(),
        });
        let (requests, received) = mpsc::channel();
        let mut maintenance = Self {
            compactor,
            written_bytes: Arc::default(),
            throttle: Arc::default(),
            requests,
            threads: Vec::new(),
        };

        let throttle = Arc::clone(&maintenance.throttle);
        let resources = Arc::clone(resources);
        maintenance.spawn("working-space", move |compactor| {
            measure(compactor, &throttle, &resources.block_cache)
        })?;

        let written_bytes = Arc::clone(&maintenance.written_bytes);
        maintenance
            .spawn("reclaimer", move |compactor| reclaim(compactor, &written_bytes, &received))?;

        let key_filter = Arc::clone(key_filter);
        maintenance
            .spawn("key-filter", move |compactor| refresh_key_filter(compactor, &key_filter))?;
        Ok(maintenance)
    }

    fn spawn(
        &mut self,
        name: &str,
        work: impl FnOnce(&Compactor) + Send + 'static,
    ) -> io::Result<()> {
        let compactor = Arc::clone(&self.compactor);
        let thread = Builder::new().name(name.into()).spawn(move || work(&compactor))?;
        self.threads.push(thread);
        Ok(())
    }

    pub(super) fn space(&self) -> &WorkingSpace {
        &self.compactor.space
    }

    pub(super) fn throttle(&self) -> &CompactionThrottle {
        &self.throttle
    }

    pub(super) fn set_cache_needs_room(&self, needs_room: bool) {
        self.compactor.cache_needs_room.store(needs_room, Ordering::Relaxed);
    }

    pub(super) fn clean_rounds(&self) -> u64 {
        self.compactor.clean_rounds.load(Ordering::Relaxed)
    }

    pub(super) fn damage(&self) -> Option<String> {
        self.compactor.damage.description()
    }

    /// See [`Compactor::record_damage`].
    pub(super) fn record_damage(&self, error: &Error, value_key: Option<&[u8]>) {
        self.compactor.record_damage(error, value_key);
    }

    pub(super) fn request(&self, reporter: CompactionReporter) {
        // If the thread has exited, dropping the reporter reports an interruption.
        let _ = self.requests.send(reporter);
    }

    pub(super) fn record_write(&self, bytes: u64, replaced_entries: u64) {
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.throttle.add(bytes);
        self.compactor.replaced_entries.fetch_add(replaced_entries, Ordering::Relaxed);
    }
}

impl Drop for Maintenance {
    fn drop(&mut self) {
        self.compactor.stop.stop();
        // This ends a manual compaction. The database is about to be closed anyway.
        let wait_until_done = false;
        self.compactor.db.cancel_all_background_work(wait_until_done);

        let mut has_panicked = false;
        for thread in self.threads.drain(..) {
            has_panicked |= thread.join().is_err();
        }
        if has_panicked {
            tracing::error!("a maintenance thread of the storage engine panicked");
        }
    }
}

/// Runs the thread that measures the working space, the write throttle and the block cache's needs.
fn measure(
    Compactor { db, space, damage, stop, .. }: &Compactor,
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
    compactor: &Compactor,
    written_bytes: &AtomicU64,
    requests: &mpsc::Receiver<CompactionReporter>,
) {
    let mut schedule = ReclaimSchedule::new();
    while compactor.stop.wait(TICK) {
        if let Ok(reporter) = requests.try_recv() {
            schedule.run_requested(compactor, reporter);
        }
        schedule.run_if_due(compactor, written_bytes);
    }
}

fn refresh_key_filter(compactor: &Compactor, key_filter: &KeyFilter) {
    while compactor.stop.wait(TICK) {
        if let Err(error) = key_filter.refresh(&compactor.db, &compactor.stop) {
            tracing::warn!(%error, "could not read all keys, so writes of new keys stay slower");
            compactor.record_damage(&error, None);
        }
    }
}
