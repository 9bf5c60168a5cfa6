//! RocksDB: its options, the layout of records in it, its errors, the check of its files, and the conversion of format 1.

pub(crate) mod backpressure;
mod check;
pub(crate) mod damage;
pub(crate) mod errors;
pub(crate) mod format_1;
pub(crate) mod layout;
pub(crate) mod options;
pub(crate) mod read_only;
pub(crate) mod stats;
pub(crate) mod write;

pub(crate) use self::{
    check::{check_data_dir, check_database},
    read_only::{last_write, reached},
};
