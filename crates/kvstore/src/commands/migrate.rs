//! `kvstore migrate`: creates or upgrades the PostgreSQL schema for
//! `kvstore serve --storage postgres`.

use std::io::Write;

use clap::{Args, ValueEnum};
use kvstore_postgres::{DistributeOutcome, Routing};

use crate::{
    exit::Exit,
    serve::database,
    settings::{SettingsArgs, StorageBackend},
    terminal::{output, streams},
};

/// Create or upgrade the PostgreSQL schema
///
/// Use the same settings as for `kvstore serve`. It is safe to migrate while servers or other
/// migrations are running. The command also revokes the privileges of `PUBLIC`, `anon` and
/// `authenticated` on the tables.
///
/// With `--database-routing`, this also switches a Citus store to that routing. All nodes must be
/// stopped for that step. Without the setting, the routing stays as it is.
#[derive(Debug, Args)]
pub(super) struct MigrateCommand {
    #[command(flatten)]
    settings_args: SettingsArgs,

    /// Shard the entries table by key across Citus workers
    ///
    /// The database settings must point to the Citus coordinator. A distributed table has no change
    /// feed.
    #[arg(long)]
    distribute: bool,

    /// Turn the change feed on or off
    ///
    /// The feed is on by default. Without it, writes are cheaper, but watching keys and the Redis
    /// command PUBLISH are unavailable. Turning the feed off deletes the retained changes and
    /// invalidates all cursors. After turning it on, restart the nodes before you rely on it.
    #[arg(long, value_name = "STATE", conflicts_with = "distribute")]
    changes: Option<FeedState>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum FeedState {
    On,
    Off,
}

impl MigrateCommand {
    pub(super) fn run(self) -> anyhow::Result<Exit> {
        let settings = self.settings_args.resolve()?;
        match settings.storage {
            StorageBackend::Embedded => anyhow::bail!(
                "the embedded store needs no migration; use --storage postgres to migrate a \
                 PostgreSQL database"
            ),
            StorageBackend::Postgres => {}
        }

        let (migrations_run, distributed) = if self.distribute {
            let (migrations_run, outcome) = database::distribute(&settings)?;
            (migrations_run, Some(outcome))
        } else {
            (database::migrate(&settings)?, None)
        };

        let summary = match migrations_run {
            0 => "the tables are up to date\n".to_owned(),
            1 => "1 migration ran\n".to_owned(),
            count => format!("{count} migrations ran\n"),
        };
        let distribution_note = match distributed {
            None => "",
            Some(DistributeOutcome::Sharded) => "the table is distributed now\n",
            Some(DistributeOutcome::AlreadySharded) => "the table was distributed before\n",
        };
        output::print((summary + distribution_note).as_bytes())?;

        if let Some(access) = database::close_tables(&settings)? {
            writeln!(streams::stderr(), "warning: {access}")?;
        }

        if let Some(routing) = settings.database.routing()
            && database::switch_routing(&settings)?
        {
            output::print(match routing {
                Routing::Workers => b"requests are routed to the workers now\n",
                Routing::Coordinator => b"requests are routed to the coordinator now\n",
            })?;
        }

        if let Some(state) = self.changes {
            database::switch_feed(&settings, state == FeedState::On)?;
            output::print(match state {
                FeedState::On => b"the change feed is on\n",
                FeedState::Off => b"the change feed is off\n",
            })?;
        }
        Ok(Exit::Ok)
    }
}
