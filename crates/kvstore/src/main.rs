//! The `kvstore` binary. This crate contains the command line, the settings, telemetry and the code
//! that wires the other crates together.

mod allocator;
mod client_args;
mod commands;
mod duration;
mod error;
mod exit;
mod interrupt;
mod limits;
mod memory_limit;
mod processor;
mod reference;
mod resources;
mod runtime;
mod serve;
mod settings;
mod systemd;
mod terminal;

use std::io::Write;

use anyhow::Context;
use clap::FromArgMatches;

use exit::Exit;

fn main() -> ! {
    allocator::configure();
    let exit = run();
    // Ignore a flush error, because there is no way to handle a closed stdout at this point.
    let _ = std::io::stdout().flush();
    exit::now(exit)
}

fn run() -> Exit {
    if let Err(error) = settings::check_environment() {
        return error::report(&error);
    }

    let parsed = settings::with_path_expansion(commands::command())
        .try_get_matches()
        .and_then(|matches| Ok((commands::Cli::from_arg_matches(&matches)?, matches)));
    let (cli, matches) = match parsed {
        Ok(parsed) => parsed,
        Err(error) => return error::report_usage(&error),
    };

    let report = if commands::wants_json(&matches) { error::report_json } else { error::report };
    if let Some(interruption) = cli.interruption() {
        let watching = interruption.watch(report).context("failed to register signal handlers");
        if let Err(error) = watching {
            return report(&error);
        }
    }

    commands::run(cli).unwrap_or_else(|error| report(&error))
}
