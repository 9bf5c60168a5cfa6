//! `kvstore-bench` measures every figure in `docs/benchmarks.md`, and prints Markdown.
//!
//! Each file in `parts` produces one section of that page. It starts `servers` as separate processes
//! on loopback, and sends them a `load` through their network interfaces.

mod bench;
mod charts;
mod interrupt;
mod load;
mod parts;
mod report;
mod rounds;
mod servers;

use std::process::ExitCode;

use anyhow::{Result, ensure};
use clap::Parser;
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::{
    bench::{Bench, BenchSettings},
    parts::BenchPart,
};

/// Benchmark kvstore against Valkey or Redis, Kvrocks, etcd and PostgreSQL on this machine
///
/// The data is stored under $TMPDIR, which must be on a disk. A measurement that needs a missing
/// program or permission is reported and skipped. If a part fails, the other parts still run, and
/// the exit code is 2.
#[derive(Debug, Parser)]
#[command(version)]
struct BenchCli {
    /// The parts to run, separated by commas
    #[arg(long, value_name = "PARTS", value_delimiter = ',', default_value = parts::DEFAULT)]
    only: Vec<BenchPart>,
    #[command(flatten)]
    settings: BenchSettings,
}

fn main() -> ExitCode {
    match run(&BenchCli::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("kvstore-bench: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn run(cli: &BenchCli) -> Result<()> {
    interrupt::register()?;
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files)?;
    Bench::new(&cli.settings)?.describe()?;
    let mut failed = Vec::new();
    for part in &cli.only {
        report::paragraph(format!("## {part:?}"));
        let started = std::time::Instant::now();
        if let Err(error) = part.measure(&Bench::new(&cli.settings)?) {
            interrupt::check()?;
            report::paragraph(format!("**This part failed:** {error:#}"));
            failed.push(format!("{part:?}"));
        }
        eprintln!("\n{part:?} took {:.1?}.", started.elapsed());
    }
    ensure!(failed.is_empty(), "these parts failed: {}", failed.join(", "));
    Ok(())
}
