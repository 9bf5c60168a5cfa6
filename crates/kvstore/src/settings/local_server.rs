//! Finds the server that a client command's own environment configures. For example, a command that
//! runs inside the server's container shares the server's variables, so it needs no `--url`.

use std::sync::LazyLock;

use clap::{Args, Command, FromArgMatches};

use super::{
    ServerSettings, args::SettingsArgs, environment::without_ignored_variable,
    listen::local_client_address, paths::with_lenient_path_expansion,
};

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

impl LocalServer {
    /// Returns `None` if the environment configures no server, or does not reveal its URL.
    pub(crate) fn in_environment() -> Option<&'static Self> {
        static SERVER: LazyLock<Option<LocalServer>> = LazyLock::new(LocalServer::read);
        SERVER.as_ref()
    }

    #[expect(clippy::disallowed_methods, reason = "the settings read the environment")]
    fn read() -> Option<Self> {
        let has_variable =
            SERVER_VARIABLES.iter().any(|(variable, _)| std::env::var_os(variable).is_some());
        if !has_variable {
            return None;
        }

        // A variable that is set may still be ignored, for example because it is empty.
        let args = parse_environment()?;
        let has_setting =
            SERVER_VARIABLES.iter().any(|(_, name)| args.explicit_source(name).is_some());
        let settings = args.merged(with_lenient_path_expansion).ok()?;
        if !has_setting {
            return None;
        }

        // With port 0, the OS chooses the port.
        if settings.listen.port() == 0 {
            return None;
        }

        let url = format!("{}://{}", settings.tls.scheme(), local_client_address(settings.listen));
        Some(Self { url, settings })
    }
}

/// Parses an empty command line, so that all settings come from variables or defaults.
fn parse_environment() -> Option<SettingsArgs> {
    let command = ServerSettings::augment_args(Command::new("settings"));
    let command = with_lenient_path_expansion(command).mut_args(without_ignored_variable);
    let matches = command.try_get_matches_from(["settings"]).ok()?;
    SettingsArgs::from_arg_matches(&matches).ok()
}
