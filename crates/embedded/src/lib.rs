//! The embedded store, in which a process owns its data directory: alone, or as a node of a cluster.
//!
//! It implements [`kvstore_storage::Store`], and knows nothing of HTTP, settings or the command line. `open.rs` puts the parts together,
//! and a storage engine implements [`Tables`].

mod checkpoint;
mod clock_discipline;
mod commit;
mod config;
mod data_dir;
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
mod mutant;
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
mod store;
mod store_time;
mod tables;
mod watchdog;
mod write_back;
mod write_state;
mod writer;

pub use config::{ChangesKept, EmbeddedConfig};
pub use data_dir::{Restored, Tokens, data_directory::DataDirectory};
pub use engine::{
    Disk, Engine, EngineStats, ExpiredEntry, PrefetchedHeaders, Proposal, ReadTier, ReclaimCounts,
    RoleOfNode, WriteAvailability,
};
pub use from_archive::ArchiveRestore;
pub use limits::CHECK_MEMORY_MB;
pub use log::change_feed::ChangeFeed;
#[cfg(feature = "mutants")]
pub use mutant::mutate;
pub use open::{
    CheckLog, DATA_FORMAT, archive_names, archive_place, begin_restore, check_database,
    check_embedded, holds_store, identify, last_record, last_write, open_embedded,
    open_embedded_on, open_engine, open_memory, open_memory_engine, open_memory_within,
    read_position, restore_embedded, restore_point, trims_at_once,
};
pub use tables::{ReadMode, Span, Table, Tables};
pub use write_back::write_set::WriteSet;
