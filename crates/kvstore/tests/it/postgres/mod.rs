//! Servers that store their data in PostgreSQL, with and without the Redis cache.

mod busy_keys;
mod cache;
mod changes;
mod citus;
mod clock;
mod connection_strings;
mod doctor;
mod early_evictions;
mod guesses;
mod neighbors;
mod nodes;
mod old_schema;
mod operation;
mod permissions;
mod pooler;
mod routing_setting;
mod serve;
mod standby;
mod tls;
pub(crate) mod upgrade;
mod web_roles;
