//! `kvstore-bench` measures every figure in `docs/benchmarks.md`, and prints Markdown.
//!
//! Each file in `parts` produces one section of that page. It starts `servers` as separate processes
//! on loopback, and sends them a `load` through their network interfaces.

mod bench;
mod comparison;
mod interrupt;
mod load;
mod parts;
mod report;
mod results;
mod rounds;
mod servers;
mod training;

use std::{path::PathBuf, process::ExitCode};

use anyhow::{Result, ensure};
use clap::{Parser, ValueEnum};
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::{
    bench::{Bench, BenchSettings},
    parts::BenchPart,
    results::PartResults,
};

/// Benchmark kvstore against Valkey or Redis, Kvrocks, etcd and PostgreSQL on this machine
///
/// The data is stored under $TMPDIR, which must be on a disk. A measurement that needs a missing
/// program or permission is reported and skipped. If a part fails, the other parts still run, and
/// the exit code is 2.
#[derive(Debug, Parser)]
#[command(version)]
struct BenchCli {
    /// The parts to run, separated by commas [default: all]
    #[arg(long, value_name = "PARTS", value_delimiter = ',')]
    only: Vec<BenchPart>,
    /// Number of complete runs. The tables of each run include the rounds of the earlier runs
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..))]
    runs: u8,
    /// Measure nothing, but run the training loads of profile-guided optimization. The server must
    /// be instrumented, and writes its profile to this directory
    #[arg(long, value_name = "DIR", conflicts_with_all = ["only", "runs"])]
    train: Option<PathBuf>,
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

    if let Some(dir) = &cli.train {
        return training::train(&Bench::new(&cli.settings, &PartResults::default())?, dir);
    }

    Bench::new(&cli.settings, &PartResults::default())?.describe()?;
    let parts = if cli.only.is_empty() { BenchPart::value_variants() } else { &cli.only };
    let parts: Vec<_> = parts.iter().map(|part| (part, PartResults::default())).collect();
    let mut failed = Vec::new();
    for run in 1..=cli.runs {
        report::paragraph(format!("# After run {run} of {}", cli.runs));
        for (part, results) in &parts {
            report::paragraph(format!("## {part:?}"));
            let started = std::time::Instant::now();
            if let Err(error) = part.measure(&Bench::new(&cli.settings, results)?) {
                interrupt::check()?;
                report::paragraph(format!("**This part failed:** {error:#}"));
                failed.push(format!("{part:?}"));
            }
            eprintln!("\n{part:?} took {:.1?}.", started.elapsed());
        }
    }
    ensure!(failed.is_empty(), "these parts failed: {}", failed.join(", "));
    Ok(())
}
