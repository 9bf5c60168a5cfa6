//! Reports shell syntax in settings after they have been parsed. A value is rejected only if it can
//! never be valid. Secrets and names may contain any character, so they only cause a warning.

use std::path::Path;

use anyhow::bail;
use clap::error::{ContextKind, ContextValue};
use kvstore_text::ShellSyntax;

use super::ServerSettings;

/// Adds a tip to a usage error if shell syntax may have made the value invalid, as in `--port
/// '$PORT'`.
pub(crate) fn with_shell_syntax_tip(mut error: clap::Error) -> clap::Error {
    if let Some(tip) = shell_syntax_tip(&error) {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

/// Describes the shell syntax in the value of a usage error, unless the error already does.
pub(super) fn shell_syntax_tip(error: &clap::Error) -> Option<String> {
    let ContextValue::String(value) = error.get(ContextKind::InvalidValue)? else { return None };
    let syntax = ShellSyntax::find_untrimmed(value)?;
    let tip = format!("the value {syntax}; {}", syntax.advice());
    (!error.to_string().contains(syntax.advice())).then_some(tip)
}

/// Returns a warning if the entire secret looks like a shell expression, such as `$TOKEN`, or if it
/// has surrounding whitespace.
pub(crate) fn secret_warning(name: &str, secret: &str) -> Option<String> {
    ShellSyntax::find_in_secret(secret).map(|syntax| literal_value_warning(name, syntax))
}

impl ServerSettings {
    pub(super) fn check_shell_syntax(&self) -> anyhow::Result<()> {
        // Check the URL only if it starts with shell syntax, because its password may contain any
        // character.
        let database_url = self.database_url.as_deref();
        let unusable_url = database_url.filter(|url| url.starts_with(['"', '\'', '$', '%', '`']));
        for (name, value) in [
            ("database_url", unusable_url),
            ("database_pooling", Some(&*self.database_pooling)),
            ("postgres_host", self.postgres_host.as_deref()),
            ("postgres_sslmode", self.postgres_sslmode.as_deref()),
            ("replica_nodes", self.replica_nodes.as_deref()),
            ("node_url", self.node_url.as_deref()),
            ("log", Some(&*self.log)),
        ] {
            if let Some(syntax) = value.and_then(ShellSyntax::find) {
                bail!("{name} {syntax}; {}", syntax.advice());
            }
        }
        Ok(())
    }

    pub(super) fn shell_syntax_warnings(&self) -> Vec<String> {
        let archive = self.archive_location().ok().flatten();
        let archive_dir = archive.as_ref().and_then(|location| location.directory());
        let (hosts, origins) = (self.allowed_hosts.join(","), self.cors_origins.join(","));
        let paths = [
            ("data_dir", Some(&*self.data_dir)),
            ("backup_dir", self.backup_dir.as_deref()),
            ("archive", archive_dir),
        ];
        let values = [
            ("archive", self.archive.as_deref().filter(|_| archive_dir.is_none())),
            ("database_url", self.database_url.as_deref()),
            ("redis_url", self.redis_url.as_deref()),
            ("postgres_user", self.postgres_user.as_deref()),
            ("postgres_db", self.postgres_db.as_deref()),
            ("allowed_hosts", Some(&*hosts)),
            ("cors_origins", Some(&*origins)),
        ];
        let secrets = [
            ("token", &self.token),
            ("postgres_password", &self.postgres_password),
            ("cluster_secret", &self.cluster_secret),
            ("cluster_secret_also", &self.cluster_secret_also),
        ];
        let paths = paths.into_iter().filter_map(|(name, path)| literal_path_warning(name, path?));
        let values = values.into_iter().filter_map(|(name, value)| {
            Some(literal_value_warning(name, ShellSyntax::find(value?)?))
        });
        let secrets =
            secrets.into_iter().filter_map(|(name, secret)| secret_warning(name, secret.as_ref()?));
        paths.chain(values).chain(secrets).collect()
    }
}

pub(super) fn literal_value_warning(name: &str, syntax: ShellSyntax) -> String {
    format!("{name} {syntax} and is used as it is; if that is a mistake, {}", syntax.advice())
}

/// Returns a warning for a directory whose literal name contains shell syntax, such as `~`. The
/// warning shows the absolute path, because a user who tried to remove that directory with
/// `rm -r ~` would delete their home directory instead.
fn literal_path_warning(name: &str, path: &Path) -> Option<String> {
    let syntax = ShellSyntax::find_in_path(path)?;
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    Some(format!(
        "{name} {syntax}, but a directory with that literal name exists, so the server uses \
         {absolute:?}; if that is a mistake, stop the server, move the directory and correct the \
         setting"
    ))
}
