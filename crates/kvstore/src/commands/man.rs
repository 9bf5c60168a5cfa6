//! `kvstore man`: generates a manual page for each subcommand.

use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
};

use anyhow::Context;
use clap::{Arg, Args, Command};
use clap_mangen::{
    Man as Page,
    roff::{Roff, bold, roman},
};

use crate::{exit::Exit, terminal::streams};

/// The prefix of the help line that lists the exit codes.
const EXIT_CODES: &str = "Exit codes: ";
/// The prefix of a help line that contains an example.
const EXAMPLE: &str = "For example: ";
/// The roff macro that starts a section.
const SECTION_HEADING: &str = "SH";
/// The roff macro for a term that is followed by an indented description.
const TAGGED_PARAGRAPH: &str = "TP";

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
            streams::stdout(),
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
    let variables: Vec<_> = command
        .get_arguments()
        .filter_map(|argument| Some((argument.get_env()?, argument)))
        .collect();
    if variables.is_empty() {
        return;
    }

    roff.control(SECTION_HEADING, ["ENVIRONMENT"]);
    for (name, argument) in variables {
        add_definition(&name.to_string_lossy(), &describe_variable(argument), roff);
    }
}

fn describe_variable(argument: &Arg) -> String {
    let help = argument.get_help().map(ToString::to_string).unwrap_or_default();
    match argument.get_long() {
        Some(flag) => format!("{help}; --{flag} takes precedence"),
        None => help,
    }
}

/// Converts parts of the help text to the standard EXIT STATUS, NOTES and EXAMPLES sections.
fn add_sections_from_help(command: &Command, roff: &mut Roff) {
    let after_help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let (exit_code_lines, notes): (Vec<_>, Vec<_>) =
        after_help.lines().partition(|line| line.starts_with(EXIT_CODES));

    for line in exit_code_lines {
        add_exit_status_section(line, roff);
    }

    if !notes.is_empty() {
        roff.control(SECTION_HEADING, ["NOTES"]);
        roff.text([roman(notes.join("\n"))]);
    }

    let about = command.get_long_about().map(ToString::to_string).unwrap_or_default();
    for example in about.lines().filter_map(|line| line.strip_prefix(EXAMPLE)) {
        roff.control(SECTION_HEADING, ["EXAMPLES"]);
        roff.text([bold(example)]);
    }
}

/// Converts a line such as `Exit codes: 0 success; 2 invalid usage.` to a section.
fn add_exit_status_section(line: &str, roff: &mut Roff) {
    roff.control(SECTION_HEADING, ["EXIT STATUS"]);

    let items = line.trim_start_matches(EXIT_CODES).trim_end_matches('.').split("; ");
    for (code, meaning) in items.filter_map(|item| item.split_once(' ')) {
        add_definition(code, meaning, roff);
    }
}

fn add_definition(term: &str, description: &str, roff: &mut Roff) {
    roff.control(TAGGED_PARAGRAPH, []);
    roff.text([bold(term)]);
    roff.text([roman(description)]);
}
