//! Reads from the open database. A read combines the entry cache, the [dirty
//! changes](super::write_back) and the storage engine, so it sees every applied write without
//! waiting for write-back.
//!
//! `cached_storage.rs` reads given keys through the entry cache. Scans and snapshots use a view
//! (`snapshot.rs`), from which `page.rs` reads one page at a time.

pub(crate) mod cached_storage;
mod dirty_keys;
pub(crate) mod owned_snapshot;
mod page;
mod page_builder;
mod partial_read;
pub(crate) mod read_view;
mod shared_reservations;
pub(crate) mod snapshot;
