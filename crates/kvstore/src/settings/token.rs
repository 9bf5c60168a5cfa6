//! The server's token: given by itself, or in a file.

use std::path::Path;

use anyhow::{Context, ensure};

use super::Settings;

/// What a token may consist of.
fn check(token: &str) -> anyhow::Result<()> {
    ensure!(
        !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic()),
        "the token (KVSTORE_TOKEN) must be visible ASCII characters without spaces, and at least one"
    );
    Ok(())
}

/// The token that a file holds, without the end of its line.
pub(crate) fn from_file(path: &Path) -> anyhow::Result<String> {
    let text = std::fs::read_to_string(path)
        .with_context(|| format!("the token can't be read from {}", path.display()))?;
    let token = text.trim().to_owned();
    check(&token).with_context(|| format!("{} holds no token", path.display()))?;
    Ok(token)
}

impl Settings {
    /// Takes the token from its file, where one is named.
    pub(super) fn read_token_file(&mut self) -> anyhow::Result<()> {
        if let Some(path) = &self.token_file {
            ensure!(self.token.is_none(), "give KVSTORE_TOKEN or KVSTORE_TOKEN_FILE, not both");
            self.token = Some(from_file(path)?);
        }
        Ok(())
    }

    pub(super) fn check_token(&self) -> anyhow::Result<()> {
        self.token.as_deref().map_or(Ok(()), check)
    }
}
