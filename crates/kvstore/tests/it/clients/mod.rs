//! The JavaScript, Python and generated clients, and their packages.

mod exact_values;
mod generated;
pub(crate) mod libraries;
mod packages;
mod redis_libraries;
mod rules;
