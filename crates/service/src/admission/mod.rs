//! Admission control, which decides whether a request may run under load or on a full disk.

pub(crate) mod load;
pub(crate) mod low_space;
pub(crate) mod session;
pub(crate) mod uploads;
