//! The rules by which every store schedules its writes: which of them are bulk work, in which order
//! those start, how long a commit may be postponed, and how far a write may fill the disk.

pub(crate) mod bulk_order;
pub(crate) mod hold_time;
pub(crate) mod size;
pub(crate) mod space_class;
