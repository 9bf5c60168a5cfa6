//! Write-back. Once a write is durable in the log, it is served from the entry cache. Shortly
//! afterward it is written to the storage engine, together with many other records.

pub(crate) mod dirty_queue;
pub(crate) mod replay_window;
pub(crate) mod signal;
pub(crate) mod thread;
pub(crate) mod writer;
