//! Environment variables: unknown and empty ones, and those that other programs set.

use std::ffi::OsString;

use clap::{Arg, Args, Command};

use super::Settings;

/// What the other verbs read besides the token.
const CLIENT_VARIABLES: &[&str] = &["KVSTORE_URL", "KVSTORE_RETRIES"];

/// Where a Service is called `kvstore` or `postgres`, Kubernetes gives each pod its address in these, as `tcp://10.96.0.12:8000`.
const KUBERNETES_PORT_VARIABLES: &[&str] = &["KVSTORE_PORT", "POSTGRES_PORT"];

/// Beginnings of the other names that it makes for a Service called `kvstore`.
const KUBERNETES_PREFIXES: &[&str] = &["KVSTORE_SERVICE_", "KVSTORE_PORT_"];

/// Settings whose loss would open a store or hide it behind another: an empty one is refused.
pub(super) const NEVER_EMPTY: &[(&str, &str)] = &[
    ("token", "KVSTORE_TOKEN"),
    ("data_dir", "KVSTORE_DATA_DIR"),
    ("storage", "KVSTORE_STORAGE"),
    ("database_url", "KVSTORE_DATABASE_URL"),
];

/// An argument without its variable, where that one is there and gives nothing: empty, as Compose passes one that is not set, or not meant
/// for this program.
pub(crate) fn without_unset_variable(argument: Arg) -> Arg {
    let is_ignored = argument
        .get_env()
        .and_then(|name| name.to_str())
        .is_some_and(|name| is_set_to_empty(name) || is_set_by_kubernetes(name));
    if is_ignored { argument.env(None) } else { argument }
}

/// Whether a variable is set to nothing.
pub(super) fn is_set_to_empty(name: &str) -> bool {
    std::env::var_os(name).is_some_and(|value| value.is_empty())
}

fn is_set_by_kubernetes(name: &str) -> bool {
    KUBERNETES_PORT_VARIABLES.contains(&name)
        && std::env::var(name).is_ok_and(|value| value.contains("://"))
}

/// Where a supervisor waits to be told that the server is ready.
pub(crate) fn notify_socket() -> Option<OsString> {
    std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty())
}

/// The device and inode of the stream that goes to the journal.
pub(crate) fn journal_stream() -> Option<OsString> {
    std::env::var_os("JOURNAL_STREAM")
}

/// The proxy for `https://` servers, and the hosts that are reached without it: the variables that curl reads, in its order.
pub(crate) fn https_proxy() -> Option<(String, String)> {
    let first_set = |names: [&str; 2]| {
        names.iter().find_map(|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
    };
    Some((
        first_set(["https_proxy", "HTTPS_PROXY"])?,
        first_set(["no_proxy", "NO_PROXY"]).unwrap_or_default(),
    ))
}

/// Looks through the environment for names that would be passed over.
///
/// # Errors
/// A variable asks for what this version does not have.
pub(crate) fn check_environment() -> anyhow::Result<Vec<String>> {
    let settings = Settings::augment_args(Command::new("settings"));
    let is_known = |name: &str| {
        CLIENT_VARIABLES.contains(&name)
            || KUBERNETES_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            || settings
                .get_arguments()
                .any(|argument| argument.get_env().is_some_and(|known| known == name))
    };
    let unknown = std::env::vars_os()
        .filter_map(|(name, _)| name.into_string().ok())
        .filter(|name| name.starts_with("KVSTORE_") && !is_known(name));
    // A warning and no error: orchestrators set names by themselves.
    Ok(unknown.collect())
}
