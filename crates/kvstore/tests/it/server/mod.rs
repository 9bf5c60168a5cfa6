//! A single server: its settings, lifecycle, TLS and change feed.

pub(crate) mod backlogs;
mod call_bursts;
mod certificates;
pub(crate) mod changes;
pub(crate) mod collections;
mod containers;
mod dropped_clients;
mod file_permissions;
mod file_systems;
mod idle_state;
mod initial_changes;
mod lifecycle;
mod local_development;
mod mistakes;
mod overload;
mod renewals;
mod revisions;
mod settings;
mod text_files;
mod tls;
mod unknown_variables;
