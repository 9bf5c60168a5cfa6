//! The hash commands.

mod access;
mod editor;
pub(super) mod field_ttls;
pub(super) mod listings;
pub(super) mod lookups;
mod reader;
pub(super) mod writes;
