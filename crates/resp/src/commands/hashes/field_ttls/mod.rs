//! The commands for the TTLs of a hash's fields, with the error messages of Redis 8. `HEXPIRE` takes
//! these steps:
//!
//! 1. [`expire::hexpire`] converts the time argument to a deadline. If that has already passed, the
//!    command deletes its fields instead.
//! 2. A document cannot hold TTLs, so [`edit_with_ttls`](super::writes::edit_with_ttls) converts it
//!    to a collection if one of its fields will get one.
//! 3. The editor passes each field's deadline to
//!    [`Collection::set_field_ttl`](kvstore_structures::Collection::set_field_ttl).
//!
//! From then on, the service hides the field once its deadline has passed, and later deletes it.

mod arguments;
pub(crate) mod expire;
pub(crate) mod get_and_set;
