//! Rules for the source tree that the compiler does not check.

mod folder_cycles;
mod links;
mod manifests;
mod tidy;
mod web_assets;
mod workspace;
