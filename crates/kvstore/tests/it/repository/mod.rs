//! Rules for the source tree that the compiler does not check.

mod links;
mod manifests;
mod module_cycles;
mod tidy;
mod web_assets;
mod workspace;
