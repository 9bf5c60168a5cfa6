//! The client commands and their terminal output.

mod access;
mod bars;
mod bench;
mod config;
mod doctor;
mod encrypted;
mod key_verbs;
mod programs;
mod retries;
mod terminal;
mod verbs;
