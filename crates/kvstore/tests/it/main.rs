//! The binary as a user meets it, and the rules of the tree that no compiler checks.

mod archive;
mod backup;
mod cli;
mod clients;
mod cluster;
mod compat;
mod docs;
mod object_storage;
mod packaging;
mod postgres;
mod redis_protocol;
mod repository;
mod server;
mod support;
mod transfer;
mod web;
