//! Records which settings came from flags and environment variables, and merges them with the
//! settings file and the defaults.

use std::{collections::HashMap, fmt, path::Path, sync::LazyLock};

use anyhow::{Context, ensure};
use clap::{ArgMatches, Args, Command, FromArgMatches, parser::ValueSource};
use figment::{
    Figment,
    providers::Serialized,
    value::{Dict, Value},
};

use super::{
    ServerSettings,
    environment::{NEVER_EMPTY, is_set_to_empty, without_ignored_variable},
    file, log_filter,
    paths::{with_lenient_path_expansion, with_path_expansion},
};
use crate::{memory_limit, serve::banner::local_client_address};

/// The variables that show that the environment configures a server, and their settings.
const SERVER_VARIABLES: [(&str, &str); 5] = [
    ("KVSTORE_LISTEN", "listen"),
    ("KVSTORE_PORT", "port"),
    ("KVSTORE_TLS_CERT", "tls_cert"),
    ("KVSTORE_TOKEN_FILE", "token_file"),
    ("KVSTORE_CONFIG", "config"),
];

/// The server that is configured in the environment in which a command runs.
pub(crate) struct LocalServer {
    pub(crate) url: String,
    /// The server's settings, which have not been validated.
    pub(crate) settings: ServerSettings,
}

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
        for (name, variable) in NEVER_EMPTY {
            let is_empty = self.source(name).is_none() && is_set_to_empty(variable);
            ensure!(!is_empty, "{variable} is set but empty; set it to a value, or unset it");
        }

        let mut settings = self
            .merged(with_path_expansion)
            .map_err(|error| self.parsed.explain_stray_text(error))?;
        Self::validate(&mut settings).map_err(|error| settings.explain_stray_text(error))?;
        Ok(settings)
    }

    fn validate(settings: &mut ServerSettings) -> anyhow::Result<()> {
        settings.check_shell_syntax()?;
        settings.log = log_filter::parse(&settings.log)?;
        settings.read_token_file()?;
        settings.check()
    }

    /// Merges the defaults, the settings file, and the flags and variables. `expand_paths` decides
    /// how shell syntax in the file's paths is handled.
    fn merged(&self, expand_paths: fn(Command) -> Command) -> anyhow::Result<ServerSettings> {
        let mut settings = self.parsed.clone();
        if self.source("memory_mb").is_none() {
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

    /// Returns the server that the environment configures, if any. For example, a command that runs
    /// inside the server's container shares its environment.
    pub(crate) fn server_in_environment() -> Option<&'static LocalServer> {
        static SERVER: LazyLock<Option<LocalServer>> =
            LazyLock::new(SettingsArgs::read_environment);
        SERVER.as_ref()
    }

    fn read_environment() -> Option<LocalServer> {
        if SERVER_VARIABLES.iter().all(|(variable, _)| std::env::var_os(variable).is_none()) {
            return None;
        }

        let command =
            with_lenient_path_expansion(ServerSettings::augment_args(Command::new("settings")))
                .mut_args(without_ignored_variable);
        let matches = command.try_get_matches_from(["settings"]).ok()?;
        let args = Self::from_arg_matches(&matches).ok()?;

        // A variable that is set may still have been ignored, for example because it is empty.
        let is_given = SERVER_VARIABLES.iter().any(|(_, name)| args.source(name).is_some());
        let settings = args.merged(with_lenient_path_expansion).ok()?;
        // With port 0, the OS chooses the port, so the settings do not reveal the server's URL.
        let is_port_known = settings.listen.port() != 0;
        if !is_given || !is_port_known {
            return None;
        }

        let url = format!("{}://{}", settings.scheme(), local_client_address(settings.listen));
        Some(LocalServer { url, settings })
    }

    pub(super) fn file(&self) -> Option<&Path> {
        self.parsed.config.as_deref()
    }

    /// Returns the source of a setting if it came from the command line or the environment, and
    /// `None` otherwise.
    pub(super) fn source(&self, name: &str) -> Option<ValueSource> {
        self.sources.get(name).copied().filter(|source| *source != ValueSource::DefaultValue)
    }

    /// Returns the settings that came from flags or environment variables.
    fn explicit_settings(&self) -> anyhow::Result<Dict> {
        let parsed = Value::serialize(&self.parsed)?.into_dict().unwrap_or_default();
        Ok(parsed.into_iter().filter(|(name, _)| self.source(name).is_some()).collect())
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
        ServerSettings::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        ServerSettings::augment_args_for_update(command)
    }
}
