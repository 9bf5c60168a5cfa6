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
pub(super) struct Serve {
    #[command(flatten)]
    given: SettingsArgs,
}

impl Serve {
    pub(super) fn run(self) -> anyhow::Result<Exit> {
        let unknown = settings::check_environment()?;
        let settings = self.given.resolve()?;
        app::serve(settings, &unknown)
    }
}
