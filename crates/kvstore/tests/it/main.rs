//! End-to-end tests of the `kvstore` binary, and checks of repository conventions that the compiler
//! does not enforce.

mod archive;
mod backup;
mod cache;
mod cli;
mod clients;
mod clocks;
mod cluster;
mod compat;
mod corruption;
mod disk_space;
mod docs;
mod job_queues;
mod monitoring;
mod packaging;
mod postgres;
mod redis_protocol;
mod repository;
mod round_trip;
mod server;
mod support;
mod transfer;
mod undo;
mod web;
