//! The client commands and their terminal output.

mod access;
mod bench;
mod closed_pipes;
mod cluster_add;
mod config;
mod doctor;
mod encrypted;
mod json_output;
mod key_commands;
mod key_selection;
mod local_server;
mod patch_commands;
mod progress_bars;
mod retries;
mod setting_sources;
mod signals;
mod subcommands;
mod terminal;
