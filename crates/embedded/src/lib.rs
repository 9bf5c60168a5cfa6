//! The embedded store, in which one process owns the data directory.
//!
//! This crate implements [`kvstore_storage::Store`] and does not depend on HTTP, settings or the
//! command line. `open.rs` assembles the components. A storage engine plugs in by implementing
//! [`StorageEngine`]. `kvstore-cluster` builds on this crate's engine through [`replication`].

mod checkpoint;
mod clock_discipline;
mod commit;
mod config;
mod data_dir;
mod deletion_filter;
mod disk;
mod durable;
mod engine;
mod expiry_sweeper;
mod fifo;
mod from_archive;
mod limits;
mod log;
mod mapped;
mod memory;
mod memory_hit_rate;
mod open;
mod read_tier;
mod reader_threads;
mod reads;
mod replica;
pub mod replication;
mod rocksdb;
mod slow_disk;
mod state;
mod stop_signal;
mod storage_engine;
mod store;
mod store_clock;
mod watchdog;
mod write_back;
mod write_pressure;
mod write_state;
mod writer;

pub use config::{ChangeRetention, EmbeddedConfig};
pub use data_dir::{RestoredStore, TokenPolicy, data_directory::DataDirectory};
pub use deletion_filter::DeletionFilter;
pub use engine::{
    ArchiveRoleFn, DiskUsage, Engine, EngineStats, ExpiredEntry, PrefetchedHeaders, ReadTier,
    ReclaimCounts, WriteAvailability, WriteProposal,
};
pub use from_archive::ArchiveRestore;
pub use limits::CHECK_MEMORY_MB;
pub use log::change_feed::ChangeFeed;
pub use open::{
    CheckLog, DATA_FORMAT, archive_location, archive_names, begin_restore, check_database,
    check_embedded, contains_store, identify, last_record, last_write, open_embedded,
    open_embedded_on, open_engine, open_memory, open_memory_engine, open_memory_with_budget,
    read_position, restore_embedded, restore_point, trims_synchronously,
};
pub use storage_engine::{ReadMode, ScanRange, StorageEngine, Table};
pub use write_back::write_set::WriteSet;
pub use write_pressure::WritePressure;
