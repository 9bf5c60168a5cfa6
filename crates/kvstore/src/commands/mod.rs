//! Parses the command line and dispatches to the subcommands, each of which has its own module.
//! Subcommands contain no storage logic. Most of them call the client, and a few call the storage
//! crates directly on a data directory that no server is using.

mod archive;
mod archive_download;
mod backup;
mod batch;
mod bench;
mod check;
mod cluster;
mod compact;
mod completions;
mod config;
mod count;
mod delete;
mod doctor;
mod expire;
mod export;
mod get;
mod health;
mod import;
mod incr;
mod key_args;
mod list;
mod man;
mod merge;
mod migrate;
mod patch;
mod put;
mod redis;
mod restore;
mod serve;
mod slow_log;
mod temporary_dir;
mod token;
mod transfer_frontend;
mod undo;
mod usage;
mod version;
mod watch;
mod wrong_directory;

use clap::{ArgMatches, Command, CommandFactory, Parser, Subcommand};

use crate::{
    exit::{self, Exit},
    interrupt::Interruption,
    runtime::{block_on, block_on_multi_thread},
    settings::{self, LocalServer},
};

/// A persistent key-value store with a REST API and support for the Redis protocol
#[derive(Debug, Parser)]
#[command(name = "kvstore", version, max_term_width = 120, after_help = exit::HELP)]
pub(crate) struct Cli {
    #[command(subcommand)]
    command: CliSubcommand,
}

#[derive(Debug, Subcommand)]
enum CliSubcommand {
    Serve(Box<serve::ServeCommand>),
    #[command(after_help = exit::GET_HELP)]
    Get(get::GetCommand),
    #[command(after_help = exit::WRITE_HELP, visible_alias = "set")]
    Put(put::PutCommand),
    #[command(after_help = exit::WRITE_HELP)]
    Incr(incr::IncrCommand),
    #[command(after_help = exit::DELETE_HELP)]
    Merge(merge::MergeCommand),
    #[command(after_help = exit::DELETE_HELP)]
    Expire(expire::ExpireCommand),
    #[command(after_help = exit::DELETE_HELP, visible_aliases = ["del", "rm"])]
    Delete(delete::DeleteCommand),
    #[command(after_help = exit::REQUEST_HELP, visible_alias = "ls")]
    List(list::ListCommand),
    #[command(after_help = exit::REQUEST_HELP)]
    Count(count::CountCommand),
    #[command(after_help = exit::WATCH_HELP)]
    Watch(watch::WatchCommand),
    #[command(after_help = exit::WRITE_HELP)]
    Batch(batch::BatchCommand),
    #[command(after_help = exit::REQUEST_HELP)]
    Redis(redis::RedisCommand),
    Bench(bench::BenchCommand),
    #[command(after_help = exit::TRANSFER_HELP)]
    Import(import::ImportCommand),
    #[command(after_help = exit::TRANSFER_HELP)]
    Export(export::ExportCommand),
    #[command(after_help = exit::HEALTH_HELP)]
    Health(health::HealthCommand),
    #[command(after_help = exit::REQUEST_HELP)]
    Usage(usage::UsageCommand),
    #[command(after_help = exit::REQUEST_HELP)]
    Slowlog(slow_log::SlowLogCommand),
    Backup(backup::BackupCommand),
    Restore(restore::RestoreCommand),
    Undo(undo::UndoCommand),
    Check(check::CheckCommand),
    #[command(after_help = exit::REQUEST_HELP)]
    Compact(compact::CompactCommand),
    Archive(archive::ArchiveCommand),
    #[command(after_help = exit::REQUEST_HELP)]
    Token(token::TokenCommand),
    #[command(after_help = exit::CLUSTER_HELP)]
    Cluster(cluster::ClusterCommand),
    #[command(after_help = exit::SETTINGS_HELP)]
    Config(Box<config::ConfigCommand>),
    Doctor(Box<doctor::DoctorCommand>),
    #[command(after_help = exit::SETTINGS_HELP)]
    Migrate(Box<migrate::MigrateCommand>),
    #[command(after_help = exit::LOCAL_HELP)]
    Version(version::VersionCommand),
    #[command(after_help = exit::LOCAL_HELP)]
    Completions(completions::CompletionsCommand),
    #[command(after_help = exit::LOCAL_HELP)]
    Man(man::ManCommand),
}

/// Returns whether JSON output was requested, in which case errors are also printed as JSON.
pub(crate) fn wants_json(matches: &ArgMatches) -> bool {
    // For `archive`, the options belong to a nested subcommand such as `archive status`.
    let parent = matches.subcommand_matches("archive").unwrap_or(matches);
    let Some((_, subcommand)) = parent.subcommand() else { return false };

    // The type of `--output` differs between subcommands, so compare the unparsed text.
    // The lookup fails for a subcommand that lacks the option.
    match subcommand.try_get_raw("output") {
        Ok(Some(mut formats)) => formats.next().is_some_and(|format| format == "json"),
        Ok(None) | Err(_) => false,
    }
}

/// Builds the command-line parser for the current environment. It ignores variables that are empty
/// or intended for other programs. If the environment configures a server, `--url` defaults to that
/// server.
pub(crate) fn command() -> Command {
    adapt_to_environment(Cli::command())
}

fn adapt_to_environment(command: Command) -> Command {
    let local_url = LocalServer::in_environment().map(|server| server.url.as_str());
    command.mut_subcommands(adapt_to_environment).mut_args(|argument| {
        let argument = settings::without_ignored_variable(argument);
        if argument.get_id() == "url"
            && let Some(url) = local_url
        {
            argument.default_value(url)
        } else {
            argument
        }
    })
}

/// Runs the selected subcommand.
///
/// # Errors
/// Returns an error with a message that is suitable for the user.
pub(crate) fn run(cli: Cli) -> anyhow::Result<Exit> {
    match cli.command {
        CliSubcommand::Serve(subcommand) => subcommand.run(),
        CliSubcommand::Get(subcommand) => block_on(subcommand.run()),
        CliSubcommand::Put(subcommand) => block_on(subcommand.run()),
        CliSubcommand::Incr(subcommand) => block_on(subcommand.run()),
        CliSubcommand::Merge(subcommand) => block_on(subcommand.run()),
        CliSubcommand::Expire(subcommand) => block_on(subcommand.run()),
        CliSubcommand::Count(subcommand) => block_on(subcommand.run()),
        CliSubcommand::Delete(subcommand) => block_on(subcommand.run()),
        CliSubcommand::Watch(subcommand) => block_on(subcommand.run()),
        CliSubcommand::Batch(subcommand) => block_on(subcommand.run()),
        CliSubcommand::Redis(subcommand) => block_on(subcommand.run()),
        CliSubcommand::Version(subcommand) => subcommand.run(),
        CliSubcommand::Completions(subcommand) => subcommand.run(Cli::command()),
        CliSubcommand::Man(subcommand) => subcommand.run(Cli::command()),
        CliSubcommand::List(subcommand) => block_on(subcommand.run()),
        CliSubcommand::Import(subcommand) => block_on(subcommand.run()),
        CliSubcommand::Export(subcommand) => block_on(subcommand.run()),
        CliSubcommand::Token(subcommand) => block_on(subcommand.run()),
        CliSubcommand::Health(subcommand) => block_on(subcommand.run()),
        CliSubcommand::Bench(subcommand) => block_on_multi_thread(subcommand.run()),
        CliSubcommand::Backup(subcommand) => block_on(subcommand.run()),
        CliSubcommand::Restore(subcommand) => subcommand.run(),
        CliSubcommand::Undo(subcommand) => block_on_multi_thread(subcommand.run()),
        CliSubcommand::Usage(subcommand) => block_on(subcommand.run()),
        CliSubcommand::Slowlog(subcommand) => block_on(subcommand.run()),
        CliSubcommand::Doctor(subcommand) => block_on(subcommand.run()),
        CliSubcommand::Compact(subcommand) => block_on(subcommand.run()),
        CliSubcommand::Check(subcommand) => subcommand.run(),
        CliSubcommand::Archive(subcommand) => subcommand.run(),
        CliSubcommand::Cluster(subcommand) => subcommand.run(),
        CliSubcommand::Migrate(subcommand) => subcommand.run(),
        CliSubcommand::Config(subcommand) => subcommand.run(),
    }
}

impl Cli {
    /// Returns how the command reacts to a signal. Returns `None` if `main` must not handle
    /// signals.
    pub(crate) fn interruption(&self) -> Option<Interruption> {
        let resume = "run it again, with --resume if it has left a state file";
        let interruption = match &self.command {
            // These commands have their own signal handlers.
            CliSubcommand::Serve(_) | CliSubcommand::Bench(_) => return None,
            CliSubcommand::Import(command) if command.follow => return None,
            CliSubcommand::Backup(_) => {
                Interruption::new("the backup", "the partial backup was removed")
            }
            CliSubcommand::Restore(_) => Interruption::new("the restore", "run it again"),
            CliSubcommand::Check(_) => Interruption::new("the check", "run it again"),
            CliSubcommand::Undo(command) => {
                let advice = if command.dry_run { "nothing was changed" } else { undo::INCOMPLETE };
                Interruption::new("the undo", advice).with_hangup()
            }
            CliSubcommand::Import(_) => Interruption::new("the import", resume).with_grace_period(),
            CliSubcommand::Export(_) => Interruption::new("the export", resume).with_grace_period(),
            CliSubcommand::Usage(_) => {
                Interruption::new("the scan", "run it again").with_grace_period()
            }
            // Signals have no default action for the first process of a container.
            _ if std::process::id() == 1 => {
                Interruption::new("the command", "it may be incomplete")
            }
            // The default action of the signals is enough.
            _ => return None,
        };
        Some(interruption)
    }
}
