//! Handles environment variables that are empty, joined, or set by other programs.

use std::ffi::OsString;

use anyhow::ensure;
use clap::{Arg, Args, Command};

use super::ServerSettings;

/// The variables that only the client subcommands read.
const CLIENT_VARIABLES: &[&str] = &["KVSTORE_URL", "KVSTORE_RETRIES"];

/// If a Kubernetes Service is named `kvstore` or `postgres`, each pod receives its address in these
/// variables, in the form `tcp://10.96.0.12:8000`.
const KUBERNETES_PORT_VARIABLES: &[&str] = &["KVSTORE_PORT", "POSTGRES_PORT"];

/// The settings for which an empty variable is an error. Ignoring one of them could disable
/// authentication or silently select a different store.
pub(super) const NEVER_EMPTY: &[(&str, &str)] = &[
    ("token", "KVSTORE_TOKEN"),
    ("data_dir", "KVSTORE_DATA_DIR"),
    ("storage", "KVSTORE_STORAGE"),
    ("database_url", "KVSTORE_DATABASE_URL"),
];

/// Removes an argument's environment variable if the variable is empty or was set by Kubernetes.
/// Docker Compose passes unset variables as empty ones.
pub(crate) fn without_ignored_variable(argument: Arg) -> Arg {
    let is_ignored = argument
        .get_env()
        .and_then(|name| name.to_str())
        .is_some_and(|name| is_set_to_empty(name) || is_set_by_kubernetes(name));
    if is_ignored { argument.env(None) } else { argument }
}

/// Refuses a variable whose value runs on into another one, as in an env file with CR line endings.
/// Any later message about that value would show the other variable, which may be a secret.
#[expect(clippy::disallowed_methods, reason = "the settings read the environment")]
pub(crate) fn check_environment() -> anyhow::Result<()> {
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy();
        let runs_on = value.to_string_lossy().split_whitespace().skip(1).any(is_assignment);
        // Another system's password is used literally.
        if runs_on && name != "POSTGRES_PASSWORD" {
            ensure!(
                !is_known_variable(&name, &ServerSettings::augment_args(Command::new("settings"))),
                "{name} runs on into another variable; put each variable on its own line, and \
                 save env files with LF line endings"
            );
        }
    }
    Ok(())
}

/// Returns whether the text starts like `KVSTORE_TOKEN=`.
fn is_assignment(text: &str) -> bool {
    text.split_once('=').is_some_and(|(name, _)| {
        name.contains('_') && name.chars().all(|c| matches!(c, 'A'..='Z' | '0'..='9' | '_'))
    })
}

/// Returns whether a variable is set to an empty string.
#[expect(clippy::disallowed_methods, reason = "the settings read the environment")]
pub(super) fn is_set_to_empty(name: &str) -> bool {
    std::env::var_os(name).is_some_and(|value| value.is_empty())
}

#[expect(clippy::disallowed_methods, reason = "the settings read the environment")]
fn is_set_by_kubernetes(name: &str) -> bool {
    KUBERNETES_PORT_VARIABLES.contains(&name)
        && std::env::var(name).is_ok_and(|value| value.contains("://"))
}

/// Returns a variable that another program has defined, such as `PGSSLMODE`, unless it is empty.
#[expect(clippy::disallowed_methods, reason = "the settings read the environment")]
pub(crate) fn variable(name: &str) -> Option<String> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty())?;
    Some(value.to_string_lossy().into_owned())
}

/// Returns the socket on which the service manager waits for the readiness notification.
#[expect(clippy::disallowed_methods, reason = "the settings read the environment")]
pub(crate) fn notify_socket() -> Option<OsString> {
    std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty())
}

/// Returns the device and inode numbers of the stream that is connected to the journal.
#[expect(clippy::disallowed_methods, reason = "the settings read the environment")]
pub(crate) fn journal_stream() -> Option<OsString> {
    std::env::var_os("JOURNAL_STREAM")
}

/// Returns the proxy for `https://` URLs and the hosts that bypass it. Reads the same variables as
/// curl, in the same order.
pub(crate) fn https_proxy() -> Option<(String, String)> {
    let url = first_non_empty(["https_proxy", "HTTPS_PROXY"])?;
    let bypassing_hosts = first_non_empty(["no_proxy", "NO_PROXY"]).unwrap_or_default();
    Some((url, bypassing_hosts))
}

#[expect(clippy::disallowed_methods, reason = "the settings read the environment")]
fn first_non_empty(names: [&str; 2]) -> Option<String> {
    names.iter().find_map(|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
}

/// Returns whether the server or a client subcommand reads this variable.
pub(super) fn is_known_variable(name: &str, settings: &Command) -> bool {
    CLIENT_VARIABLES.contains(&name)
        || settings.get_arguments().filter_map(Arg::get_env).any(|known| known == name)
}
