//! The operations on entries: put, get, range, batch and delete, and their variants.

pub(crate) mod batch;
pub(crate) mod delete_range;
pub(crate) mod delete_value;
mod direct_writes;
pub(crate) mod export;
pub(crate) mod flush_steps;
pub(crate) mod patch_value;
pub(crate) mod put_value;
mod read_each;
mod read_independently;
pub(crate) mod read_many;
pub(crate) mod read_range;
pub(crate) mod read_value;
mod restore_entries;
