//! `kvstore-bench` compares the throughput, latency percentiles, CPU time and memory usage of
//! kvstore, Redis, etcd and PostgreSQL on one machine.
//!
//! Each server runs as a separate process on loopback with a temporary data directory. The
//! benchmark uses only kvstore's command line and network interfaces.

mod archive;
mod baselines;
mod cgroup;
mod disk;
mod figures;
mod http;
mod kvstore;
mod large;
mod load;
mod machine;
mod progress;
mod report;
mod rounds;
mod settings;
mod small;
mod tools;
mod usage;
mod workload;

use std::{io::Write, path::PathBuf, process::ExitCode};

use anyhow::{Context, Result, bail};
use clap::{Parser, Subcommand};
use tokio::signal::unix::{SignalKind, signal};

use crate::{
    archive::RestoreSizes, large::LargeBenchCommand, report::BenchReport, settings::BenchSettings,
};

// Use the same allocator as the server, so that the baselines in this binary are a fair comparison.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Benchmark kvstore against Redis, etcd and PostgreSQL on this machine
///
/// Exit codes: 0 on success, 2 if the benchmark failed, and 3 if a measurement could not run.
#[derive(Debug, Parser)]
#[command(version)]
struct BenchCli {
    #[command(flatten)]
    settings: BenchSettings,
    #[command(subcommand)]
    command: Option<BenchSubcommand>,
}

#[derive(Debug, Subcommand)]
enum BenchSubcommand {
    /// Benchmark a data set larger than memory, in a cgroup with a memory limit
    Large(LargeBenchCommand),
    /// Measure the time to restore from an archive, and the effect of archiving on throughput
    Archive(RestoreSizes),
    /// Run a baseline HTTP server with a single route that returns a file
    #[command(hide = true)]
    BareRoute {
        /// The loopback port to listen on
        #[arg(long)]
        port: u16,
        /// The file to return
        #[arg(long)]
        entry: PathBuf,
    },
}

fn main() -> ExitCode {
    match run(&BenchCli::parse()) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("kvstore-bench: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn run(cli: &BenchCli) -> Result<ExitCode> {
    let runtime = tokio::runtime::Runtime::new().context("starting the tokio runtime")?;
    runtime.block_on(async {
        tokio::select! {
            result = measure(cli) => result,
            // Dropping the benchmark's future kills its processes and removes its directories.
            name = interrupted() => bail!("interrupted by {}", name?),
        }
    })
}

async fn measure(cli: &BenchCli) -> Result<ExitCode> {
    let report = match &cli.command {
        None => small::run(&cli.settings).await?,
        Some(BenchSubcommand::Large(large)) => large::run(&cli.settings, large).await?,
        Some(BenchSubcommand::Archive(sizes)) => archive::run(&cli.settings, sizes).await?,
        Some(BenchSubcommand::BareRoute { port, entry }) => {
            baselines::bare_route::serve(*port, entry, &mut std::io::stdout()).await?;
            return Ok(ExitCode::SUCCESS);
        }
    };
    finish(&cli.settings, &report)
}

fn finish(settings: &BenchSettings, report: &BenchReport) -> Result<ExitCode> {
    let mut out = std::io::stdout().lock();
    report.print(&mut out)?;
    out.flush()?;
    if let Some(path) = &settings.json {
        report.save(path)?;
    }
    if let Some(path) = &settings.svg {
        report.draw(path)?;
    }
    Ok(report.exit_code())
}

async fn interrupted() -> Result<&'static str> {
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        pressed = tokio::signal::ctrl_c() => pressed.map(|()| "SIGINT").map_err(Into::into),
        _ = terminate.recv() => Ok("SIGTERM"),
    }
}
