//! The embedded store, in which one process owns the data directory.
//!
//! This crate implements [`kvstore_storage::Store`] and does not depend on HTTP, settings or the
//! command line. `open.rs` assembles the components. A storage engine plugs in by implementing
//! [`StorageEngine`]. `kvstore-cluster` builds on this crate's engine through [`replication`].

mod commit;
mod config;
mod data_dir;
mod disk;
mod engine;
mod entry_cache;
mod expiry;
mod inspect;
mod limits;
mod log;
mod open;
mod read_tier;
pub mod replication;
mod restore;
mod rocksdb;
mod store;
mod tables;
mod util;

pub use crate::rocksdb::{CheckLog, check_database, check_embedded};
pub use config::{ChangeRetention, EmbeddedConfig};
pub use data_dir::{
    TokenPolicy,
    data_directory::{DataDirectory, identify},
    foreign_files,
    format::DATA_FORMAT,
};
pub use disk::{file_system::trims_synchronously, free_space::WriteAvailability};
pub use engine::{
    ArchiveRoleFn, DiskUsage, Engine, PartialPrefetch, PrefetchedHeaders, PreparedWrite,
    ReclaimCounts,
};
pub use inspect::{
    archive_location, archive_names, last_record, last_write, read_position, restore_point,
};
pub use limits::CHECK_MEMORY_MB;
pub use log::change_feed::ChangeFeed;
pub use open::{
    open_embedded, open_embedded_on, open_engine, open_memory, open_memory_engine,
    open_memory_with_budget, open_memory_with_restarts,
};
pub use read_tier::ReadTier;
pub use restore::{
    deletion_filter::DeletionFilter,
    from_archive::{ArchiveRestore, begin_restore},
    from_backup::{RestoredStore, contains_store, restore_embedded},
};
pub use tables::{
    EngineStats, ReadMode, ScanRange, StorageEngine, Table, layout::ExpiredEntry,
    write_pressure::WritePressure, write_set::WriteSet,
};
