//! `kvstore config`: prints the settings that `serve` would use and the source of each value.

use std::io::{self, Write};

use clap::{Args, ValueEnum};
use kvstore_text::escape;
use serde_json::json;

use crate::{
    exit::Exit,
    settings::{self, EffectiveSetting, SettingsArgs},
    terminal::{escapes::escape_for_terminal, output, streams},
};

/// The placeholder for a setting that has no value.
const NONE: &str = "-";

/// Show the value and source of every server setting
///
/// This command validates the settings in the same way as `kvstore serve`. It hides secrets.
#[derive(Debug, Args)]
pub(super) struct ConfigCommand {
    /// Output format [default: table on a terminal, otherwise plain]
    #[arg(long, short, value_name = "FORMAT")]
    output: Option<ConfigFormat>,

    #[command(flatten)]
    settings_args: SettingsArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ConfigFormat {
    /// A table with aligned columns
    Table,
    /// One line per setting, with its name, value and source separated by tabs
    Plain,
    /// One JSON document
    Json,
}

impl ConfigCommand {
    pub(super) fn run(self) -> anyhow::Result<Exit> {
        let settings = self.settings_args.resolve()?;

        for name in settings::find_unknown_variables() {
            writeln!(
                streams::stderr(),
                "warning: ignoring the unknown variable {name}; `kvstore serve --help` lists the \
                 valid settings"
            )?;
        }
        for warning in settings.warnings().into_iter().chain(settings.memory_warning()) {
            writeln!(streams::stderr(), "warning: {}", escape_for_terminal(&warning))?;
        }

        let explained = settings::explain(&self.settings_args, &settings)?;
        let default_format =
            if output::stdout_is_terminal() { ConfigFormat::Table } else { ConfigFormat::Plain };
        match self.output.unwrap_or(default_format) {
            ConfigFormat::Table => print_table(&explained)?,
            ConfigFormat::Plain => {
                let lines = explained.iter().map(|setting| row(setting).join("\t") + "\n");
                output::print(lines.collect::<String>().as_bytes())?;
            }
            ConfigFormat::Json => {
                let settings: Vec<_> = explained.iter().map(as_json).collect();
                output::print_document(&json!({ "settings": settings }))?;
            }
        }
        Ok(Exit::Ok)
    }
}

fn as_json(setting: &EffectiveSetting) -> serde_json::Value {
    let (kind, name) = setting.origin.parts();
    json!({ "name": setting.name, "value": setting.value, "origin": kind, "origin_name": name })
}

fn row(setting: &EffectiveSetting) -> [String; 3] {
    let value = setting.value.as_deref().unwrap_or(NONE);
    [setting.name.clone(), escape(value.as_bytes()), escape(setting.origin.to_string().as_bytes())]
}

fn print_table(explained: &[EffectiveSetting]) -> io::Result<()> {
    let mut table = output::table(&["SETTING", "VALUE", "FROM"]);
    table.add_rows(explained.iter().map(row));
    writeln!(streams::stdout(), "{table}")
}
