//! A single server: its settings, lifecycle, TLS and change feed.

mod certificates;
pub(crate) mod changes;
pub(crate) mod collections;
mod containers;
mod file_permissions;
mod file_systems;
mod initial_changes;
mod lifecycle;
mod overload;
mod renewals;
mod settings;
mod shell_syntax;
mod stray_text;
mod text_files;
mod tls;
