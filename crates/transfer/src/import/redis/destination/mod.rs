//! The kvstore server of an import from Redis: which of its keys the import is responsible for, and
//! whether the source has them.

mod extra_keys;
mod scope;
mod server;

pub(crate) use self::server::TargetServer;
pub(super) use self::{
    extra_keys::{check_against_dump, check_against_server},
    scope::KeyScope,
    server::StoredEntry,
};
