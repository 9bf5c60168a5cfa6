//! Decides what happens to a `KVSTORE_` variable that is not a setting.
//!
//! - A variable that belongs to another program is ignored silently.
//! - A variable that [resembles a setting](super::similar_names) is refused, because the server
//!   would otherwise run without that setting.
//! - Any other variable causes a warning, because an application may share the server's environment.

use std::sync::LazyLock;

use anyhow::ensure;
use clap::{Arg, Args, Command};
use kvstore_text::escape;
use regex_lite::Regex;

use super::{
    ServerSettings,
    environment::{is_known_variable, variable},
    similar_names::{PREFIX, resembled_setting},
};

/// The variables of this project's build and tests.
const COMMIT_VARIABLE: &str = "KVSTORE_COMMIT";
const TEST_PREFIX: &str = "KVSTORE_TEST_";

/// The assignments that Kubernetes makes for each Service, and Docker for each linked container.
/// Their names start with that of the Service, so `kvstore-redis` yields `KVSTORE_REDIS_PORT`.
#[expect(clippy::unwrap_used, reason = "the pattern is a constant")]
static SERVICE_LINK: LazyLock<Regex> = LazyLock::new(|| {
    let endings = [
        r"SERVICE_HOST=",
        r"SERVICE_PORT(_\w+)?=",
        r"PORT=(tcp|udp|sctp)://",
        r"PORT_\d+_(TCP|UDP|SCTP)(_\w+)?=",
        // Docker also passes on the container's name and its whole environment.
        r"NAME=/",
        r"ENV_[^=]+=",
    ];
    Regex::new(&format!("^[^=]*_({})", endings.join("|"))).unwrap()
});

/// Returns the names of the variables that deserve a warning.
pub(crate) fn find_unknown_variables() -> Vec<String> {
    let settings = ServerSettings::augment_args(Command::new("settings"));
    unknown_variables(&settings).into_iter().map(|(name, _)| name).collect()
}

/// Refuses the variables that were evidently meant as settings.
pub(super) fn check_unknown_variables() -> anyhow::Result<()> {
    let settings = ServerSettings::augment_args(Command::new("settings"));

    let mut mistakes = Vec::new();
    for (name, value) in unknown_variables(&settings) {
        // An empty variable counts as unset.
        if !value.is_empty()
            && let Some(setting) = resembled_setting(&name, &settings)
            && !has_value(setting, &value)
        {
            mistakes.push(format!(
                "{} is not a setting; use {} instead, or unset it",
                escape(name.as_bytes()),
                how_to_set(setting)
            ));
        }
    }

    ensure!(mistakes.is_empty(), "{}", mistakes.join(". "));
    Ok(())
}

/// Returns the names and values of the variables that no known program reads, sorted by name.
#[expect(clippy::disallowed_methods, reason = "the settings read the environment")]
fn unknown_variables(settings: &Command) -> Vec<(String, String)> {
    let mut unknown = Vec::new();
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy().into_owned();
        let value = value.to_string_lossy().into_owned();
        if name.to_ascii_uppercase().starts_with(PREFIX)
            && !is_known_variable(&name, settings)
            && !belongs_to_another_program(&name, &value)
        {
            unknown.push((name, value));
        }
    }

    unknown.sort();
    unknown
}

fn belongs_to_another_program(name: &str, value: &str) -> bool {
    name == COMMIT_VARIABLE
        || name.starts_with(TEST_PREFIX)
        || SERVICE_LINK.is_match(&format!("{name}={value}"))
}

/// Returns whether the setting's own variable has this value, as after
/// `KVSTORE_TOKEN=$KVSTORE_ROOT_TOKEN`. The value is then not ignored.
fn has_value(setting: &Arg, value: &str) -> bool {
    let name = setting.get_env().and_then(|name| name.to_str());
    name.and_then(variable).is_some_and(|own| own == value)
}

fn how_to_set(setting: &Arg) -> String {
    match setting.get_env() {
        Some(name) => name.to_string_lossy().into_owned(),
        None => format!("--{}", setting.get_long().unwrap_or_default()),
    }
}
