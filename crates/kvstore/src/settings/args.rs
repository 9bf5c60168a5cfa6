//! Records which settings came from flags and environment variables, and merges them with the
//! settings file and the defaults.

use std::{collections::HashMap, fmt, path::Path};

use anyhow::{Context, ensure};
use clap::{ArgGroup, ArgMatches, Args, Command, FromArgMatches, parser::ValueSource};
use figment::{
    Figment,
    providers::Serialized,
    value::{Dict, Value},
};

use super::{
    ServerSettings,
    environment::{NEVER_EMPTY, is_set_to_empty},
    file, log_filter,
    paths::with_path_expansion,
    unknown_variables::check_unknown_variables,
};
use crate::memory_limit;

/// The arguments of a subcommand that accepts the server settings.
pub(crate) struct SettingsArgs {
    /// The result of clap's parsing, with flags, variables and defaults but without the settings
    /// file.
    parsed: ServerSettings,
    /// The source of each value in `parsed`, by setting name. The settings file may override only
    /// the values that are defaults.
    sources: HashMap<String, ValueSource>,
}

impl SettingsArgs {
    /// Merges all sources of settings and validates the result.
    ///
    /// # Errors
    /// Returns an error that names the invalid setting and suggests a fix.
    pub(crate) fn resolve(&self) -> anyhow::Result<ServerSettings> {
        check_unknown_variables()?;

        // Ignoring one of these empty variables could disable authentication or select another
        // store. It is harmless only if a flag provides the setting.
        for (name, variable) in NEVER_EMPTY {
            let is_empty = self.explicit_source(name).is_none() && is_set_to_empty(variable);
            ensure!(!is_empty, "{variable} is set but empty; set it to a value, or unset it");
        }

        let mut settings = self.merged(with_path_expansion)?;
        settings.log = log_filter::parse(&settings.log)?;
        settings.read_token_file()?;
        settings.check()?;
        Ok(settings)
    }

    /// Merges the defaults, the settings file, and the flags and variables. `expand_paths` installs
    /// the parsers for the file's paths.
    pub(super) fn merged(
        &self,
        expand_paths: fn(Command) -> Command,
    ) -> anyhow::Result<ServerSettings> {
        let mut settings = self.parsed.clone();
        if self.explicit_source("memory_mb").is_none() {
            settings.memory_mb = memory_limit::default_budget_mb();
        }

        if let Some(file) = self.file() {
            ensure!(
                file.is_file(),
                "the settings file {} does not exist or is not a file",
                file.display()
            );

            // Each layer overrides the previous ones. `Serialized::defaults` only wraps a value.
            let layers = Figment::from(Serialized::defaults(&settings))
                .merge(Serialized::defaults(file::read(file, expand_paths)?))
                .merge(Serialized::defaults(self.explicit_settings()?));
            settings = layers.extract().context(
                "the settings are invalid; `kvstore serve --help` lists the valid settings",
            )?;
        }

        Ok(settings.normalized())
    }

    pub(super) fn file(&self) -> Option<&Path> {
        self.parsed.config.as_deref()
    }

    /// Returns the source of a setting if it came from the command line or the environment, and
    /// `None` otherwise.
    pub(super) fn explicit_source(&self, name: &str) -> Option<ValueSource> {
        self.sources.get(name).copied().filter(|source| *source != ValueSource::DefaultValue)
    }

    /// Returns the settings that came from flags or environment variables.
    fn explicit_settings(&self) -> anyhow::Result<Dict> {
        let parsed = Value::serialize(&self.parsed)?.into_dict().unwrap_or_default();
        Ok(parsed.into_iter().filter(|(name, _)| self.explicit_source(name).is_some()).collect())
    }
}

/// Omits the values, because they contain secrets.
impl fmt::Debug for SettingsArgs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SettingsArgs").finish_non_exhaustive()
    }
}

impl FromArgMatches for SettingsArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let sources = matches
            .ids()
            .filter_map(|id| Some((id.to_string(), matches.value_source(id.as_str())?)));
        Ok(Self { parsed: ServerSettings::from_arg_matches(matches)?, sources: sources.collect() })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for SettingsArgs {
    fn augment_args(command: Command) -> Command {
        add_as_group(command, ServerSettings::augment_args)
    }

    fn augment_args_for_update(command: Command) -> Command {
        add_as_group(command, ServerSettings::augment_args_for_update)
    }
}

/// Adds the flags of all settings to a command as one argument group, whose members some usage
/// errors list. clap cannot derive that group for a struct with flattened fields.
fn add_as_group(command: Command, add_flags: fn(Command) -> Command) -> Command {
    let earlier_count = command.get_arguments().count();
    let command = add_flags(command);

    let flags = command.get_arguments().skip(earlier_count).map(|flag| flag.get_id().clone());
    let group = ArgGroup::new("ServerSettings").multiple(true).args(flags);
    command.group(group)
}
