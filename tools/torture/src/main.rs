//! `kvstore-torture` runs fault-injection and crash tests against a real `kvstore serve` process to
//! check durability, atomicity and linearizability.
//!
//! Each test has its own module. The tests cover crashes (kill -9), linearizability, fsync before
//! acknowledgment, power loss, I/O errors, a stalled sync, a full disk, a disk that fills up under
//! load, the archive, PostgreSQL and Redis failures, failover, and job queues.
//!
//! Client requests are recorded in a journal, which `verify` compares with the contents of the
//! store. A watcher rebuilds the same contents from the change feed, and `feed` compares the
//! changes themselves with the journal. `linear` checks single-key histories, and `transactions`
//! checks multi-key histories. `model` checks concurrent Redis commands. The server is treated as
//! a black box, so the tests interact only with its process and its protocols. The PostgreSQL
//! change feed test is an exception, because it connects directly to the database to delay and
//! count commits.
//!
//! Each test ends with an `audit` of its store by kvstore's own checks.
//!
//! All processes, mounts and files are removed at the end, except that logs and data are kept if a
//! test fails.

mod archive;
mod audit;
mod cli;
mod cluster;
mod command;
mod disk_pressure;
mod eviction;
mod feed;
mod filler;
mod full_cache;
mod full_disk;
mod ha;
mod histories;
mod io_errors;
mod journal;
mod kill;
mod linear;
mod model;
mod mount;
mod observe;
mod postgres;
mod power_loss;
mod queues;
mod random;
mod refill;
mod retries;
mod round;
mod server;
mod setup;
mod soak;
mod stalled_sync;
mod summary;
mod sync_order;
mod transactions;
mod value;
mod verify;
mod watcher;
mod workload;

use std::process::ExitCode;

use clap::Parser as _;

#[tokio::main]
async fn main() -> ExitCode {
    let cli = cli::TortureCli::parse();
    let result = tokio::select! {
        result = cli::run(&cli) => result,
        // Dropping the test future kills the child processes and unmounts the disks.
        _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted")),
        _ = wait_for_sigterm() => Err(anyhow::anyhow!("terminated")),
    };
    match result {
        Ok(summary) => summary.print(),
        Err(error) => {
            summary::print_line(&format!("kvstore-torture: aborted: {error:#}"));
            ExitCode::from(2)
        }
    }
}

/// Waits for SIGTERM, or forever if no handler can be installed.
async fn wait_for_sigterm() {
    match tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate()) {
        Ok(mut signal) => {
            signal.recv().await;
        }
        Err(_) => std::future::pending().await,
    }
}
