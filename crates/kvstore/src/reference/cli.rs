//! Generates `commands.md` and `settings.md` from the clap definitions and the doc comments of the
//! exit codes.

use std::{collections::BTreeMap, iter::once};

use clap::{Arg, Args, Command, CommandFactory};

use super::{
    argument_help::{ArgumentHelp, as_sentences},
    assert_page, code_list,
    exit_codes::exit_codes,
    table,
};
use crate::{client_args::server::ServerArgs, commands::Cli, settings::ServerSettings};

/// An option is described only once if at least this many commands share its description.
const COMMON_OPTION_USES_MIN: usize = 5;

/// The cells of one option in a table.
type OptionRow = [String; 2];

const COMMANDS_INTRODUCTION: &str = "# Commands\n\n\
    This page summarizes each option. Run `kvstore COMMAND --help` for details.\n\n\
    With `-o json`, a command reports an error as one line of JSON on stderr, with the fields \
    `kind`, `detail` and `exit`. If the server responded, `status`, `title` and `request_id` \
    describe its response. Usage errors are always plain text. With `-o json`, `import`, \
    `backup`, `restore` and `check` also print a final JSON summary on stdout.\n\n\
    If the reader of its output closes the pipe, a command still finishes and keeps its exit code. \
    Only `get`, `list`, `watch` and an export to stdout stop early, without an error.\n\n";

const RETRIES: &str = "Commands retry a request after a lost connection or status 429, 502, 503 \
    or 504, but only if it is a read, has an idempotency key, or was certainly not applied. The \
    delay doubles from 0.1 to 2 seconds, has jitter, and is added to any `Retry-After`. Commands \
    do not retry after a certificate error. Until a command has received its first response, it \
    retries at most four times. `import` and `export` retry until `--retry-for` passes without a \
    success, and `watch` retries indefinitely without repeating changes. `health` and the \
    requests that `bench` measures are never retried.\n\n";

const SETTINGS_INTRODUCTION: &str = "# Settings\n\n\
 Flags override environment variables, which override the settings file (`--config`), \
 which overrides the defaults. To see the value and source of each setting, run `kvstore \
 config`:\n\n\
 ```sh\n\
 kvstore config --memory-mb 1024 | grep ^memory_mb\n\
 ```\n\
 ```text\n\
 memory_mb\t1024\tflag --memory-mb\n\
 ```\n\n\
 - The settings file is TOML, and `--data-dir` is `data_dir` or `data-dir` there. It accepts \
 the same values as the flags, as well as TOML numbers and arrays, but it cannot set `config`. \
 Each element of a `cache_prefix` array is one prefix, even if it contains a comma.\n\
 - An empty variable counts as unset. However, an empty `KVSTORE_TOKEN`, \
 `KVSTORE_DATA_DIR`, `KVSTORE_STORAGE` or `KVSTORE_DATABASE_URL` is an error, because \
 ignoring it could disable authentication or serve the wrong store.\n\
 - In a path, a leading `~` means the home directory. A directory or a secret that is \
 [clearly a mistake](limits.md#mistakes-in-settings), such as `$HOME` or `${TOKEN}`, is refused.\n\
 - The server refuses to start if an unknown `KVSTORE_` variable resembles a setting, such as \
 `KVSTORE_DATADIR` or `KVSTORE_ROOT_TOKEN`, unless the correct variable has the same value. The error \
 names the correct variable. Other unknown `KVSTORE_` variables cause a warning.\n\
 - The variables that Kubernetes sets for a Service, or Docker for a linked container, cause neither \
 an error nor a warning.\n\
 - `KVSTORE_PORT` and `POSTGRES_PORT` are ignored if they contain a Kubernetes Service \
 address such as `tcp://10.96.0.12:8000`. Set `enableServiceLinks: false` in the pod \
 specification to stop Kubernetes from setting them.\n\n";

#[test]
fn commands_page_is_up_to_date() {
    let mut page = format!(
        "{COMMANDS_INTRODUCTION}## Exit codes\n\n{}",
        table(["Code", "Meaning"], exit_codes())
    );

    page += "## Connection options\n\nAll commands that connect to a server accept these \
        options.\n\n";
    page += &options_table(arguments_of::<ServerArgs>().iter().map(option_row));
    page += &format!("### Retries\n\n{RETRIES}");

    let cli = built(Cli::command());
    let common = common_options(&cli);
    page += "## Common options\n\nEach command lists which of these options it accepts.\n\n";
    page += &options_table(common.iter().cloned());

    for command in cli.get_subcommands() {
        page += &command_section(command, "##", &common);
    }

    assert_page("commands.md", &page);
}

#[test]
fn settings_page_is_up_to_date() {
    let settings = arguments_of::<ServerSettings>();

    let mut headings = Vec::new();
    for setting in &settings {
        let heading = setting.get_help_heading().expect("every setting has a help heading");
        if !headings.contains(&heading) {
            headings.push(heading);
        }
    }

    let mut page = SETTINGS_INTRODUCTION.to_owned();
    for heading in headings {
        let rows = settings
            .iter()
            .filter(|setting| setting.get_help_heading() == Some(heading))
            .map(setting_row);
        let titles = ["Flag", "Variable", "Default", "Description"];
        page += &format!("## {heading}\n\n{}", table(titles, rows));
    }

    assert_page("settings.md", &page);
}

/// Completes the command as clap does before parsing, but without the generated help entries.
fn built(command: Command) -> Command {
    let mut command = command.disable_help_flag(true).disable_help_subcommand(true);
    command.build();
    command
}

fn visible_arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|argument| !argument.is_hide_set())
}

fn arguments_of<T: Args>() -> Vec<Arg> {
    visible_arguments(&built(T::augment_args(Command::new("arguments")))).cloned().collect()
}

/// Returns the options that many commands describe in the same words, except for the connection
/// options and the settings.
fn common_options(cli: &Command) -> Vec<OptionRow> {
    let shared = [arguments_of::<ServerArgs>(), arguments_of::<ServerSettings>()].concat();
    let commands =
        cli.get_subcommands().flat_map(|group| once(group).chain(group.get_subcommands()));

    let mut uses = BTreeMap::<OptionRow, usize>::new();
    for option in commands.flat_map(visible_arguments) {
        if !contains_argument(&shared, option) {
            *uses.entry(option_row(option)).or_default() += 1;
        }
    }
    uses.retain(|_, count| *count >= COMMON_OPTION_USES_MIN);
    uses.into_keys().collect()
}

/// Renders a command and its subcommands. Shared options are replaced with a link.
fn command_section(command: &Command, heading_level: &str, common: &[OptionRow]) -> String {
    let name = command.get_bin_name().unwrap();
    let about = command
        .get_long_about()
        .or(command.get_about())
        .expect("every command has a description")
        .to_string();
    let mut section = format!("{heading_level} {name}\n\n{}\n\n", as_sentences(&about));

    let mut notes = Vec::new();
    if command.get_visible_aliases().next().is_some() {
        notes.push(format!("Aliases: {}.", code_list(command.get_visible_aliases())));
    }

    let mut options: Vec<_> = visible_arguments(command).collect();
    for (shared, link) in [
        (arguments_of::<ServerArgs>(), "[connection options](#connection-options)"),
        (arguments_of::<ServerSettings>(), "[settings](settings.md)"),
    ] {
        if accepts_all(command, &shared) {
            options.retain(|option| !contains_argument(&shared, option));
            notes.push(format!("Accepts the {link}."));
        }
    }
    let (described, own): (Vec<_>, Vec<_>) =
        options.into_iter().partition(|option| common.contains(&option_row(option)));
    if !described.is_empty() {
        let flags = described.iter().map(|option| format!("--{}", option.get_long().unwrap()));
        notes.push(format!("[Common options](#common-options): {}.", code_list(flags)));
    }
    notes.extend(exit_codes_note(command));

    if !notes.is_empty() {
        section += &format!("{}\n\n", notes.join(" "));
    }
    section += &options_table(own.into_iter().map(option_row));
    section.extend(command.get_subcommands().map(|nested| command_section(nested, "###", common)));
    section
}

fn accepts_all(command: &Command, arguments: &[Arg]) -> bool {
    arguments.iter().all(|argument| contains_argument(command.get_arguments(), argument))
}

fn contains_argument<'a>(arguments: impl IntoIterator<Item = &'a Arg>, wanted: &Arg) -> bool {
    arguments.into_iter().any(|argument| argument.get_id() == wanted.get_id())
}

/// Lists the numbers from the help line `Exit codes: 0 meaning; 2 meaning`, if there is one.
fn exit_codes_note(command: &Command) -> Option<String> {
    let after_help = command.get_after_help()?.to_string();
    let list = after_help.lines().find_map(|line| line.strip_prefix("Exit codes: "))?;
    let codes: Vec<_> = list.split("; ").filter_map(|item| item.split(' ').next()).collect();
    Some(format!("[Exit codes](#exit-codes): {}.", codes.join(", ")))
}

fn options_table(rows: impl Iterator<Item = OptionRow>) -> String {
    table(["Option", "Description"], rows)
}

fn option_row(option: &Arg) -> OptionRow {
    let short = option.get_short().map(|letter| format!("-{letter}, ")).unwrap_or_default();
    let ArgumentHelp { mut description, default } = ArgumentHelp::new(option, option.get_help());
    if !default.is_empty() {
        description += &format!(" Default: {default}.");
    }
    if let Some(variable) = option.get_env() {
        description += &format!(" Variable: `{}`.", variable.display());
    }
    [format!("`{short}{option}`"), description]
}

fn setting_row(setting: &Arg) -> [String; 4] {
    let ArgumentHelp { description, default } =
        ArgumentHelp::new(setting, setting.get_long_help().or(setting.get_help()));
    let flag = setting.get_long().unwrap();
    // The introduction says that the settings file uses the names of the flags.
    assert_eq!(setting.get_id().as_str(), flag.replace('-', "_"));

    let variable = code_list(setting.get_env().map(|name| name.display()));
    [format!("`--{flag}`"), variable, default, description]
}
