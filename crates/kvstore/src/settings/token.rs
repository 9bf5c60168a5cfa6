//! Reads and validates the root token, which is set directly or read from a file, and validates the
//! cluster secrets.

use std::path::Path;

use anyhow::{Context, bail, ensure};

use super::{ServerSettings, mistakes::check_secret};

/// Checks that a token is no [mistake](super::mistakes), and consists of visible ASCII characters.
pub(crate) fn check_token(name: &str, token: &str) -> anyhow::Result<()> {
    const RULE: &str = "it must consist of one or more visible ASCII characters, without spaces";

    check_secret(name, token)?;
    ensure!(!token.is_empty(), "{name} is empty; {RULE}");
    if let Some(character) = token.chars().find(|character| !character.is_ascii_graphic()) {
        bail!("{name} contains {character:?}; {RULE}");
    }
    Ok(())
}

/// Reads a token from a file, ignoring the line breaks at its end.
pub(crate) fn read_token(path: &Path) -> anyhow::Result<String> {
    // The error omits the path, which is the token itself if the two settings were confused.
    let text = kvstore_text::read_text(path).context(
        "cannot read the token from the file that token_file (KVSTORE_TOKEN_FILE) names",
    )?;
    let token = text.trim_end_matches(['\r', '\n']);
    check_token("the token", token)
        .with_context(|| format!("{} does not contain a valid token", path.display()))?;
    Ok(token.to_owned())
}

impl ServerSettings {
    /// Loads the token from `--token-file`, if that is set.
    pub(super) fn read_token_file(&mut self) -> anyhow::Result<()> {
        if let Some(path) = &self.token_file {
            ensure!(
                self.token.is_none(),
                "set either KVSTORE_TOKEN or KVSTORE_TOKEN_FILE, not both"
            );
            self.token = Some(read_token(path)?);
        }
        Ok(())
    }

    pub(super) fn check_secrets(&self) -> anyhow::Result<()> {
        if let Some(token) = &self.token {
            check_token("the token (KVSTORE_TOKEN)", token)?;
        }
        if let Some(secret) = &self.cluster_secret {
            check_secret("the cluster secret (KVSTORE_CLUSTER_SECRET)", secret)?;
        }
        if let Some(secret) = &self.cluster_secret_also {
            check_secret("the additional cluster secret (KVSTORE_CLUSTER_SECRET_ALSO)", secret)?;
        }
        Ok(())
    }
}
