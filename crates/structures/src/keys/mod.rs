//! Reads keys of any type, as commands must see them.

pub(crate) mod expired_hashes;
