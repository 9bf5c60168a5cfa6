//! The RocksDB storage engine. Each table is a column family, RocksDB's own log is disabled, and
//! all column families are flushed atomically.
//!
//! Two kinds of corrupt data are tracked separately:
//!
//! - *Corruption* makes the store read-only, for example after a compaction has read corrupt data.
//! - *Damage* does not stop writes, because compactions are kept away from the corrupt data.

use std::{ops::ControlFlow, path::Path, sync::Arc};

use kvstore_storage::{CompactionError, CompactionReporter, EngineError, MemoryPlan, OpenError};
use rocksdb::{
    ColumnFamily, DB, DBPinnableSlice, Error, ReadOptions, ReadTier, Snapshot, WriteBatch,
    checkpoint::Checkpoint,
};

use super::{
    backpressure,
    column_families::{
        self, BLOB_BYTES, COLUMN_FAMILIES, MEMTABLE_BYTES, VALUES, column_families, column_family,
        property, property_sum, select_for_table,
    },
    corruption::{CorruptionState, damage::KnownDamage, missing_files::check_manifest_exists},
    errors::{open_error, read_error, write_error},
    key_filter::KeyFilter,
    maintenance::Maintenance,
    open_database::{create_resources, has_data_files, open_and_migrate},
    options::{SharedResources, sst_files::SstFileOptions, without_wal},
    stats,
    working_space::WorkingSpace,
};
use crate::{
    config::EmbeddedConfig,
    data_dir::data_directory::DataDirectory,
    engine::durable::DurableEngine,
    limits::SCAN_CACHED_RECORDS_MAX,
    tables::{
        EngineStats, ReadMode, ScanRange, StorageEngine, Table, write_pressure::WritePressure,
        write_set::WriteSet,
    },
};

/// The production engine.
pub type RocksEngine = DurableEngine<RocksStorage>;

pub struct RocksStorage {
    /// The background threads. `None` if the database is read-only or was corrupt at startup.
    maintenance: Option<Maintenance>,
    pub(super) db: Arc<DB>,
    resources: Arc<SharedResources>,
    corruption: Arc<CorruptionState>,
    pub(super) key_filter: Arc<KeyFilter>,
}

impl StorageEngine for RocksStorage {
    type Snapshot<'a> = Snapshot<'a>;
    type Value<'a> = DBPinnableSlice<'a>;

    fn open(
        path: &Path,
        directory: &DataDirectory,
        config: &EmbeddedConfig,
        predecessor: Option<&Self>,
    ) -> Result<Self, OpenError> {
        let must_exist = predecessor.is_some() || !directory.is_new();
        if must_exist || has_data_files(path)? {
            check_manifest_exists(path)?;
        }

        let damage = KnownDamage::load(path);
        let resources = match predecessor {
            // This database replaces an open one, and both share their caches.
            Some(predecessor) => Arc::clone(&predecessor.resources),
            None => Arc::new(create_resources(directory, config, &damage)?),
        };
        let corruption = Arc::<CorruptionState>::default();
        let db = open_and_migrate(path, directory, &resources, &corruption)?;

        let db = Arc::new(db);
        let key_filter = KeyFilter::new(&resources);
        if corruption.description().is_some() {
            return Ok(Self { maintenance: None, key_filter, db, resources, corruption });
        }

        let space = WorkingSpace::new(path.into(), config.min_free_space_bytes, resources.files);
        let maintenance =
            Maintenance::start(&db, space, damage, &corruption, directory, &key_filter, &resources)
                .map_err(|error| OpenError::Other(error.to_string()))?;
        Ok(Self { maintenance: Some(maintenance), key_filter, db, resources, corruption })
    }

    fn open_read_only(path: &Path, memory_mb: u64) -> Result<Self, OpenError> {
        check_manifest_exists(path)?;

        let plan = MemoryPlan::from_mb(memory_mb);
        let resources =
            SharedResources::new(plan, SstFileOptions::default()).map_err(open_error)?;
        let resources = Arc::new(resources);

        let db = resources.open_read_only(path).map_err(open_error)?;

        Ok(Self {
            maintenance: None,
            key_filter: KeyFilter::new(&resources),
            db: Arc::new(db),
            resources,
            corruption: Arc::default(),
        })
    }

    fn snapshot(&self) -> Snapshot<'_> {
        self.db.snapshot()
    }

    fn get(
        &self,
        table: Table,
        key: &[u8],
        snapshot: Option<&Self::Snapshot<'_>>,
        mode: ReadMode,
    ) -> Result<Option<DBPinnableSlice<'_>>, EngineError> {
        let family = self.column_family_of(table)?;
        let options = self.lookup_options(table, snapshot, mode);
        let found = self
            .db
            .get_pinned_cf_opt(family, key, &options)
            .map_err(|error| self.lookup_error(error, table, key))?;

        self.count_miss(table, snapshot, found.as_ref());
        Ok(found)
    }

    fn lacks_entry(&self, key: &[u8]) -> bool {
        self.key_filter.excludes(key)
    }

    fn get_many(
        &self,
        table: Table,
        keys: &[&[u8]],
        snapshot: Option<&Self::Snapshot<'_>>,
        mode: ReadMode,
    ) -> Result<Vec<Option<DBPinnableSlice<'_>>>, EngineError> {
        if keys.len() == 1 || mode == ReadMode::MemoryOnly {
            // MultiGet costs more for one key, and it would not stop at the first key that needs
            // the disk.
            return keys.iter().map(|key| self.get(table, key, snapshot, mode)).collect();
        }

        let family = self.column_family_of(table)?;
        let options = self.lookup_options(table, snapshot, mode);
        let are_keys_sorted = false;
        let results = self.db.batched_multi_get_cf_opt(family, keys, are_keys_sorted, &options);

        results
            .into_iter()
            .map(|result| {
                let found = result.map_err(|error| self.read_error(error))?;
                self.count_miss(table, snapshot, found.as_ref());
                Ok(found)
            })
            .collect()
    }

    fn scan<B>(
        &self,
        table: Table,
        span: ScanRange,
        snapshot: Option<&Self::Snapshot<'_>>,
        mode: ReadMode,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<ControlFlow<B>, EngineError>,
    ) -> Result<Option<B>, EngineError> {
        if span.is_empty() {
            return Ok(None);
        }

        let ScanRange { lower, upper, reverse } = span;
        let mut options = read_options(snapshot, mode);
        options.set_iterate_lower_bound(lower);
        if let Some(upper) = upper {
            options.set_iterate_upper_bound(upper);
        }

        let mut cursor = self.db.raw_iterator_cf_opt(self.column_family_of(table)?, options);
        if reverse {
            cursor.seek_to_last()
        } else {
            cursor.seek_to_first()
        }

        while let Some((key, value)) = cursor.item() {
            if let ControlFlow::Break(found) = visit(key, value)? {
                return Ok(Some(found));
            }
            if reverse { cursor.prev() } else { cursor.next() }
        }

        // Iteration stopped either at the end of the span or because a read failed.
        cursor.status().map_err(|error| self.read_error(error))?;
        Ok(None)
    }

    fn write(&self, changes: &WriteSet) -> Result<(), EngineError> {
        let families = column_families(&self.db)?;
        let mut batch = WriteBatch::with_capacity_bytes(changes.bytes());
        changes.for_each_row(|table, key, value| match value {
            Some(value) => batch.put_cf(select_for_table(table, families), key, value),
            None => batch.delete_cf(select_for_table(table, families), key),
        });

        let bytes = batch.size_in_bytes() as u64;
        self.db.write_opt(batch, &without_wal()).map_err(|error| self.write_error(&error))?;

        self.key_filter.add(changes);
        if let Some(maintenance) = &self.maintenance {
            maintenance.record_write(bytes, changes.replaced_entry_count());
        }
        Ok(())
    }

    fn flush(&self, wait: bool) -> Result<(), EngineError> {
        column_families::flush(&self.db, wait)
    }

    fn get_flushed(
        &self,
        table: Table,
        key: &[u8],
    ) -> Result<Option<DBPinnableSlice<'_>>, EngineError> {
        let mut options = ReadOptions::default();
        options.set_read_tier(ReadTier::Persisted);

        let family = self.column_family_of(table)?;
        self.db.get_pinned_cf_opt(family, key, &options).map_err(|error| self.read_error(error))
    }

    fn checkpoint(&self, path: &Path) -> Result<(), EngineError> {
        Checkpoint::new(&*self.db)
            .and_then(|checkpoint| checkpoint.create_checkpoint(path))
            .map_err(write_error)
    }

    fn used_bytes(&self) -> u64 {
        property_sum(&self.db, "rocksdb.total-sst-files-size")
            + property(&self.db, VALUES, BLOB_BYTES)
    }

    fn required_memory(&self) -> u64 {
        self.resources.block_cache.required_bytes()
    }

    fn limit_memory(&self, bytes: u64) {
        self.resources.block_cache.set_limit(bytes);
    }

    fn working_bytes(&self) -> u64 {
        self.maintenance.as_ref().map_or(0, |maintenance| maintenance.space().bytes())
    }

    fn set_cache_needs_room(&self, needs_room: bool) {
        if let Some(maintenance) = &self.maintenance {
            maintenance.set_cache_needs_room(needs_room);
        }
    }

    fn clean_rounds(&self) -> u64 {
        self.maintenance.as_ref().map_or(0, Maintenance::clean_rounds)
    }

    fn unflushed_bytes(&self) -> u64 {
        property_sum(&self.db, MEMTABLE_BYTES)
    }

    fn compact(&self, reporter: CompactionReporter) {
        match self.healthy_maintenance() {
            Some(maintenance) => maintenance.request(reporter),
            None => reporter.finish(Err(CompactionError::Failed("the data is corrupt".into()))),
        }
    }

    fn write_pressure(&self, bytes: u64) -> WritePressure {
        let Some(maintenance) = self.healthy_maintenance() else { return WritePressure::None };
        if backpressure::awaits_flush(&self.resources.write_buffers, &self.db, bytes) {
            return WritePressure::Full;
        }
        match maintenance.throttle().bulk_rate() {
            Some(bytes_per_second) => WritePressure::Limited(bytes_per_second),
            None => WritePressure::None,
        }
    }

    fn wait_for_capacity(&self) {
        if let Some(maintenance) = self.healthy_maintenance() {
            backpressure::wait_for_capacity(&self.resources.write_buffers, &self.db);
            maintenance.throttle().wait();
        }
    }

    fn corruption(&self) -> Option<&str> {
        self.corruption.description()
    }

    fn damage(&self) -> Option<String> {
        self.maintenance.as_ref()?.damage()
    }

    fn record_corruption(&self, error: &str) {
        self.corruption.record(&error);
    }

    fn stats(&self) -> EngineStats {
        let waited_us =
            self.maintenance.as_ref().map_or(0, |maintenance| maintenance.throttle().waited_us());
        let mut stats = stats::collect(&self.db, &self.resources, waited_us);
        stats.extend([("engine_key_filter_bytes", self.key_filter.bytes() as f64)]);
        stats
    }
}

impl RocksStorage {
    fn healthy_maintenance(&self) -> Option<&Maintenance> {
        if self.corruption.description().is_some() {
            return None;
        }
        self.maintenance.as_ref()
    }

    fn column_family_of(&self, table: Table) -> Result<&ColumnFamily, EngineError> {
        column_family(&self.db, select_for_table(table, COLUMN_FAMILIES))
    }

    /// Returns the options for a lookup. While the block cache is short of memory, it admits the
    /// blocks of only a sample of the entry lookups (`block_cache.rs`).
    fn lookup_options(
        &self,
        table: Table,
        snapshot: Option<&Snapshot<'_>>,
        mode: ReadMode,
    ) -> ReadOptions {
        let is_cached_entry_lookup = table == Table::Entries && mode == ReadMode::Cached;
        if is_cached_entry_lookup && !self.resources.block_cache.admits_lookup() {
            return read_options(snapshot, ReadMode::Uncached);
        }
        read_options(snapshot, mode)
    }

    /// Counts a lookup that a better key filter would have saved.
    fn count_miss(
        &self,
        table: Table,
        snapshot: Option<&Snapshot<'_>>,
        found: Option<&DBPinnableSlice<'_>>,
    ) {
        // The filter describes only the latest state, so it cannot serve a read from a snapshot.
        let could_use_filter = table == Table::Entries && snapshot.is_none();
        if could_use_filter && found.is_none() {
            self.key_filter.record_miss();
        }
    }

    /// Like [`Self::read_error`], but can attribute the damage to one large value.
    fn lookup_error(&self, error: Error, table: Table, key: &[u8]) -> EngineError {
        let value_key = if table == Table::Values { Some(key) } else { None };
        self.record_damage(&error, value_key);
        read_error(error)
    }

    /// Converts a read error and records any damage that the error shows.
    fn read_error(&self, error: Error) -> EngineError {
        self.record_damage(&error, None);
        read_error(error)
    }

    fn write_error(&self, error: &Error) -> EngineError {
        self.record_damage(error, None);
        self.corruption.write_error(error)
    }

    fn record_damage(&self, error: &Error, value_key: Option<&[u8]>) {
        if let Some(maintenance) = &self.maintenance {
            maintenance.record_damage(error, value_key);
        }
    }
}

fn read_options(snapshot: Option<&Snapshot<'_>>, mode: ReadMode) -> ReadOptions {
    let mut options = ReadOptions::default();
    match mode {
        ReadMode::MemoryOnly => {
            options.set_read_tier(ReadTier::BlockCache);
            // Skipping tombstones also takes time, so limit it.
            options.set_max_skippable_internal_keys(SCAN_CACHED_RECORDS_MAX as u64);
        }
        ReadMode::Cached => {}
        ReadMode::Uncached => options.fill_cache(false),
    }

    if let Some(snapshot) = snapshot {
        options.set_snapshot(snapshot);
    }
    options
}
