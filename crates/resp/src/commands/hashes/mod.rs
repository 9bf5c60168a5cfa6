//! The hash commands. A hash is either a [document](crate::data::hash) or a collection. Handlers
//! reach both forms through `reader` if they only read, and through `writes` otherwise.

pub(super) mod field_ttls;
pub(super) mod listings;
pub(super) mod lookups;
mod reader;
pub(super) mod writes;
