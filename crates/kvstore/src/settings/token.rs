//! Reads and validates the root token, which is set directly or read from a file.

use std::path::Path;

use anyhow::{Context, bail, ensure};
use kvstore_text::{ShellSyntax, StrayText};

use super::ServerSettings;

/// Returns the name of an invisible character in the token, if there is one. Such characters
/// usually come from the file that the token was copied from.
pub(crate) fn invisible_character(token: &str) -> Option<&'static str> {
    token.chars().find_map(|character| match character {
        '\u{feff}' => Some("a byte order mark"),
        '\r' => Some("a carriage return from a file with CRLF line endings"),
        '\n' => Some("a line break"),
        _ => None,
    })
}

/// Reads a token from a file, ignoring surrounding whitespace.
pub(crate) fn read_token(path: &Path) -> anyhow::Result<String> {
    let text = kvstore_text::read_text(path)
        .with_context(|| format!("cannot read the token from {}", path.display()))?;
    let token = text.trim().to_owned();
    check(&token).with_context(|| format!("{} does not contain a valid token", path.display()))?;
    Ok(token)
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

    pub(super) fn check_token(&self) -> anyhow::Result<()> {
        self.token.as_deref().map_or(Ok(()), check)
    }
}

/// Checks that a token is not empty and contains only visible ASCII characters.
fn check(token: &str) -> anyhow::Result<()> {
    // Name the probable cause first, because the general rule below does not explain it.
    if let Some(stray) = stray_text(token) {
        bail!("the token (KVSTORE_TOKEN) contains {stray}; remove it");
    }
    if let Some(character) = invisible_character(token) {
        bail!("the token (KVSTORE_TOKEN) contains {character}; remove it");
    }

    // Shell syntax without a space, such as `$TOKEN`, is a valid token and only causes a warning.
    if token.contains(' ')
        && let Some(syntax) = ShellSyntax::find_in_secret(token)
    {
        bail!("the token (KVSTORE_TOKEN) {syntax}; {}", syntax.advice());
    }

    ensure!(
        !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic()),
        "the token (KVSTORE_TOKEN) must consist of one or more visible ASCII characters, without \
         spaces"
    );
    Ok(())
}

/// Identifies a code fence around the token, or else its first character that is not ASCII.
fn stray_text(token: &str) -> Option<StrayText> {
    let is_fenced = token.starts_with("```") && token.contains('\n');
    let offset = if is_fenced {
        0
    } else {
        // Skip a byte order mark, for which `invisible_character` has a better description.
        token.find(|character: char| !character.is_ascii() && character != '\u{feff}')?
    };

    let preceding_syntax = "";
    StrayText::at(preceding_syntax, token.get(offset..)?)
}
