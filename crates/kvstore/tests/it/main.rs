//! End-to-end tests of the `kvstore` binary, and checks of repository conventions that the compiler
//! does not enforce.

mod archive;
mod backup;
mod cli;
mod clients;
mod clocks;
mod cluster;
mod compat;
mod docs;
mod job_queues;
mod object_storage;
mod packaging;
mod postgres;
mod redis_protocol;
mod repository;
mod server;
mod support;
mod transfer;
mod web;
