//! Runs an async subcommand to completion on a new Tokio runtime.

use std::{future::Future, pin::Pin};

use anyhow::Context;

use crate::exit::Exit;

/// Runs a subcommand on a single-threaded runtime.
pub(crate) fn block_on(
    command: impl Future<Output = anyhow::Result<Exit>>,
) -> anyhow::Result<Exit> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("failed to start the async runtime")?
        .block_on(erase_type(command))
}

/// Runs a subcommand that keeps many requests in flight. Uses only half of the CPUs, because a
/// server may be running on the same machine.
pub(crate) fn block_on_multi_thread(
    command: impl Future<Output = anyhow::Result<Exit>>,
) -> anyhow::Result<Exit> {
    let threads =
        std::thread::available_parallelism().map_or(1, |processors| processors.get().div_ceil(2));

    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .enable_all()
        .build()
        .context("failed to start the async runtime")?
        .block_on(erase_type(command))
}

/// Boxes the future, so that the runtime is compiled once instead of once for each future type.
fn erase_type<'a>(
    command: impl Future<Output = anyhow::Result<Exit>> + 'a,
) -> Pin<Box<dyn Future<Output = anyhow::Result<Exit>> + 'a>> {
    Box::pin(command)
}
