//! `kvstore archive`: the operator's commands for a continuous archive.

mod discard;
mod snapshot;
mod status;

use clap::{Args, Subcommand};

use crate::{exit::Exit, runtime::block_on};

const HELP: &str = "Exit codes: 0 success; 2 invalid usage, a failed snapshot, or a rejected \
    request; 3 the location contains no archive; 4 the latest state cannot be restored; 7 the \
    server or the object storage is unreachable.";

/// Show the status of an archive, take a snapshot, or discard a history
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(super) struct ArchiveCommand {
    #[command(subcommand)]
    action: ArchiveSubcommand,
}

#[derive(Debug, Subcommand)]
enum ArchiveSubcommand {
    #[command(after_help = HELP)]
    Status(status::ArchiveStatusCommand),
    #[command(after_help = HELP)]
    Snapshot(snapshot::ArchiveSnapshotCommand),
    #[command(after_help = HELP)]
    Discard(discard::ArchiveDiscardCommand),
}

impl ArchiveCommand {
    pub(super) fn run(self) -> anyhow::Result<Exit> {
        match self.action {
            ArchiveSubcommand::Status(command) => block_on(command.run()),
            ArchiveSubcommand::Snapshot(command) => block_on(command.run()),
            ArchiveSubcommand::Discard(command) => block_on(command.run()),
        }
    }
}
