//! `kvstore man`: generates a manual page for each subcommand.

use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
};

use anyhow::Context;
use clap::{Args, Command};
use clap_mangen::{
    Man as Page,
    roff::{Roff, bold, roman},
};

use crate::exit::Exit;

/// The prefix of the help line that lists the exit codes.
const EXIT_CODES: &str = "Exit codes: ";
/// The prefix of a help line that contains an example.
const EXAMPLE: &str = "For example: ";

/// Write the man pages to a directory
///
/// For example: kvstore man /usr/local/share/man/man1
#[derive(Debug, Args)]
pub(super) struct ManCommand {
    /// Output directory, which is created if necessary
    dir: PathBuf,
}

impl ManCommand {
    pub(super) fn run(&self, cli: Command) -> anyhow::Result<Exit> {
        let written = fs::create_dir_all(&self.dir).and_then(|()| write_all(cli, &self.dir));
        written.with_context(|| {
            format!("cannot write to {}; specify a writable directory", self.dir.display())
        })?;

        writeln!(
            io::stdout(),
            "manual pages are in {}; read them with `man -l {0}/kvstore.1`",
            self.dir.display()
        )?;
        Ok(Exit::Ok)
    }
}

fn write_all(cli: Command, dir: &Path) -> io::Result<()> {
    let mut cli = cli.disable_help_subcommand(true);
    cli.build();
    write(&cli, dir)?;
    cli.get_subcommands().try_for_each(|subcommand| write(subcommand, dir))
}

fn write(command: &Command, dir: &Path) -> io::Result<()> {
    let page = Page::new(command.clone())
        .source(concat!("kvstore ", env!("CARGO_PKG_VERSION")))
        .manual("kvstore");

    let mut text = Vec::new();
    page.render_title(&mut text)?;
    page.render_name_section(&mut text)?;
    page.render_synopsis_section(&mut text)?;
    page.render_description_section(&mut text)?;
    if command.has_subcommands() {
        page.render_subcommands_section(&mut text)?;
    }
    page.render_options_section(&mut text)?;

    let mut extra_sections = Roff::new();
    add_environment_section(command, &mut extra_sections);
    add_sections_from_help(command, &mut extra_sections);
    extra_sections.to_writer(&mut text)?;

    fs::write(dir.join(page.get_filename()), text)
}

/// Adds the ENVIRONMENT section, which lists the variables that correspond to flags.
fn add_environment_section(command: &Command, roff: &mut Roff) {
    let variables =
        command.get_arguments().filter_map(|argument| Some((argument.get_env()?, argument)));
    for (index, (name, argument)) in variables.enumerate() {
        if index == 0 {
            roff.control("SH", ["ENVIRONMENT"]);
        }

        roff.control("TP", []);
        roff.text([bold(name.to_string_lossy())]);
        let help = argument.get_help().map(ToString::to_string).unwrap_or_default();
        let flag = argument
            .get_long()
            .map(|flag| format!("; --{flag} takes precedence"))
            .unwrap_or_default();
        roff.text([roman(format!("{help}{flag}"))]);
    }
}

/// Converts parts of the help text to the standard EXIT STATUS, NOTES and EXAMPLES sections.
fn add_sections_from_help(command: &Command, roff: &mut Roff) {
    let after = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let (codes, notes): (Vec<_>, Vec<_>) =
        after.lines().partition(|line| line.starts_with(EXIT_CODES));

    for line in codes {
        roff.control("SH", ["EXIT STATUS"]);
        let meanings = line.trim_start_matches(EXIT_CODES).trim_end_matches('.').split("; ");
        for (code, meaning) in meanings.filter_map(|meaning| meaning.split_once(' ')) {
            roff.control("TP", []);
            roff.text([bold(code)]);
            roff.text([roman(meaning)]);
        }
    }

    if !notes.is_empty() {
        roff.control("SH", ["NOTES"]);
        roff.text([roman(notes.join("\n"))]);
    }

    let about = command.get_long_about().map(ToString::to_string).unwrap_or_default();
    for example in about.lines().filter_map(|line| line.strip_prefix(EXAMPLE)) {
        roff.control("SH", ["EXAMPLES"]);
        roff.text([bold(example)]);
    }
}
