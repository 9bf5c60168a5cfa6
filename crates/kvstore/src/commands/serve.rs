//! `kvstore serve`: resolves the settings and runs the server.

use clap::Args;

use crate::{
    exit::{Exit, SERVE_HELP},
    serve::app,
    settings::{self, SettingsArgs},
};

/// Run the server
#[derive(Debug, Args)]
#[command(after_help = SERVE_HELP)]
pub(super) struct ServeCommand {
    #[command(flatten)]
    settings_args: SettingsArgs,
}

impl ServeCommand {
    pub(super) fn run(self) -> anyhow::Result<Exit> {
        let settings = self.settings_args.resolve()?;
        app::serve(settings, &settings::find_unknown_variables())
    }
}
