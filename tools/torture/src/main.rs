//! `kvstore-torture`: fault-injection and crash tests of a real `kvstore serve`, which check durability, atomicity and linearizability.
//!
//! Each test is a file or folder: crashes (kill -9), linearizability, fsync before acknowledgement, power loss, I/O errors, a sync that
//! stalls, a full disk, a disk that runs full under load, the archive, failures of PostgreSQL and Redis, failover. The clients' requests are recorded in
//! a journal, which `verify` compares with the contents of the store; a `listener` rebuilds them from the change feed; `linear` checks
//! histories of single keys, and `transactions` those over several.
//! The server is a black box, known as a process and by its protocols only. All processes, mounts and files are removed at the end;
//! after a failure, logs and data are kept.

mod archive;
mod cli;
mod cluster;
mod disk_pressure;
mod filler;
mod full_disk;
mod ha;
mod histories;
mod io_errors;
mod journal;
mod kill;
mod kill_pipelines;
mod linear;
mod mount;
mod observe;
mod postgres;
mod power_loss;
mod retries;
mod round;
mod server;
mod setup;
mod shim;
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
    let cli = cli::Cli::parse();
    let result = tokio::select! {
        result = cli::run(&cli) => result,
        // Dropping the future of the tests ends their processes and mounts.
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
