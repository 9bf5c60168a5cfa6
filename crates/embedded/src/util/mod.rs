//! Small data structures that several layers use.

pub(crate) mod fifo;
pub(crate) mod mapped;
pub(crate) mod stop_signal;
