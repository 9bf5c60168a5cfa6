//! `kvstore completions`: prints a shell completion script.

use clap::{Args, Command};
use clap_complete::Shell;

use crate::{exit::Exit, terminal::output};

/// Print a shell completion script
///
/// For example: kvstore completions bash > /etc/bash_completion.d/kvstore
#[derive(Debug, Args)]
pub(super) struct CompletionsCommand {
    /// Shell to generate the script for
    shell: Shell,
}

impl CompletionsCommand {
    pub(super) fn run(&self, mut cli: Command) -> anyhow::Result<Exit> {
        let mut text = Vec::new();
        clap_complete::generate(self.shell, &mut cli, "kvstore", &mut text);
        output::print(&text)?;
        Ok(Exit::Ok)
    }
}
