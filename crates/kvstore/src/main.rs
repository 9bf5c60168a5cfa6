//! The binary `kvstore`: the command line, settings, wiring and telemetry. What it does lies in the other crates.

mod allocator;
mod client_args;
mod commands;
mod duration;
mod error;
mod exit;
mod limits;
mod reference;
mod resources;
mod serve;
mod settings;
mod terminal;

use std::io::Write;

use clap::FromArgMatches;

use exit::Exit;

fn main() -> ! {
    allocator::configure();
    let exit = run();
    // Nothing is left to do if the output is closed.
    let _ = std::io::stdout().flush();
    exit::now(exit)
}

fn run() -> Exit {
    let parsed = commands::command()
        .try_get_matches()
        .and_then(|matches| Ok((commands::Cli::from_arg_matches(&matches)?, matches)));
    let (cli, matches) = match parsed {
        Ok(parsed) => parsed,
        Err(error) => return error::report_usage(&error),
    };
    match commands::run(cli) {
        Ok(exit) => exit,
        Err(error) if commands::wants_json(&matches) => error::report_json(&error),
        Err(error) => error::report(&error),
    }
}
