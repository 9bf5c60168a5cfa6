//! The commands for the TTLs of a hash's fields.

mod access_options;
mod arguments;
pub(crate) mod expire;
mod expire_options;
pub(crate) mod get_and_set;
