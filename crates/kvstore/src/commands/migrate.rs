//! `kvstore migrate`: creates or upgrades the PostgreSQL schema for
//! `kvstore serve --storage postgres`.

use clap::Args;
use kvstore_postgres::DistributeOutcome;

use crate::{
    exit::Exit,
    serve::database,
    settings::{self, SettingsArgs, StorageBackend},
    terminal::output,
};

/// Create or upgrade the PostgreSQL schema
///
/// Use the same settings as for `kvstore serve`. It is safe to migrate while servers or other
/// migrations are running.
#[derive(Debug, Args)]
pub(super) struct MigrateCommand {
    #[command(flatten)]
    settings_args: SettingsArgs,

    /// Shard the entries table by key across Citus workers
    ///
    /// The database settings must point to the Citus coordinator.
    #[arg(long)]
    distribute: bool,
}

impl MigrateCommand {
    pub(super) fn run(self) -> anyhow::Result<Exit> {
        settings::find_unknown_variables()?;
        let settings = self.settings_args.resolve()?;
        match settings.storage {
            StorageBackend::Embedded => anyhow::bail!(
                "the embedded store needs no migration; use --storage postgres to migrate a \
                 PostgreSQL database"
            ),
            StorageBackend::Postgres => {}
        }
        let (ran, distributed) = if self.distribute {
            let (ran, distributed) = database::distribute(&settings)?;
            (ran, Some(distributed))
        } else {
            (database::migrate(&settings)?, None)
        };
        let summary = match ran {
            0 => "the tables are up to date\n".to_owned(),
            1 => "1 migration ran\n".to_owned(),
            ran => format!("{ran} migrations ran\n"),
        };
        let distribution_note = match distributed {
            None => "",
            Some(DistributeOutcome::Sharded) => "the table is distributed now\n",
            Some(DistributeOutcome::AlreadySharded) => "the table was distributed before\n",
        };
        output::print((summary + distribution_note).as_bytes())?;
        Ok(Exit::Ok)
    }
}
