//! The options that select keys: `--escaped`, and the key range that `list` and `count` share.

use std::io::{self, Write};

use anyhow::{Context, ensure};
use clap::Args;
use kvstore_client::PageQuery;
use kvstore_types::Key;

use crate::{
    error::FatalError,
    exit::Exit,
    terminal::{
        escapes::{escape_for_terminal, unescape},
        streams,
    },
};

/// The characters that make a Redis pattern match more than one key.
const WILDCARDS: [char; 3] = ['*', '?', '['];

/// The `--escaped` option, which determines how keys and prefixes are read.
#[derive(Debug, Args)]
pub(super) struct KeySyntaxArgs {
    /// Interpret backslash escapes in keys, such as `\x81` for a binary byte in a Redis key
    ///
    /// With this option, you can pass a key or prefix as `kvstore list` shows it. Write a backslash
    /// as `\\`.
    #[arg(long, short)]
    escaped: bool,
}

impl KeySyntaxArgs {
    pub(super) fn key(&self, argument: &str) -> anyhow::Result<Key> {
        Ok(Key::new(&self.text(argument)?)?)
    }

    pub(super) fn keys(&self, arguments: &[String]) -> anyhow::Result<Vec<Key>> {
        arguments.iter().map(|argument| self.key(argument)).collect()
    }

    /// Converts an argument that is part of a key, such as a prefix.
    pub(super) fn text(&self, argument: &str) -> anyhow::Result<String> {
        if self.escaped {
            unescape(argument).map_err(anyhow::Error::msg)
        } else {
            Ok(argument.into())
        }
    }

    /// Returns the error for a key that does not exist.
    pub(super) fn not_found(&self, key: &Key) -> FatalError {
        let advice =
            self.escape_hint(key.as_str()).unwrap_or("run `kvstore list` to see the existing keys");
        FatalError::new(
            Exit::NotFoundOrUnhealthy,
            format!("the key {key:?} does not exist; {advice}"),
        )
    }

    /// Fails if there are `missing` keys, and names them.
    pub(super) fn ensure_found(&self, missing: &[&Key]) -> Result<(), FatalError> {
        match missing {
            [] => Ok(()),
            [key] => Err(self.not_found(key)),
            keys => {
                let names: Vec<_> = keys.iter().map(|key| format!("{key:?}")).collect();
                let message = format!("{} keys do not exist: {}", keys.len(), names.join(", "));
                Err(FatalError::new(Exit::NotFoundOrUnhealthy, message))
            }
        }
    }

    /// Prints a hint to stderr if the argument looks like a pattern or contains escapes. Call this
    /// after a prefix or search string has matched no key.
    pub(super) fn explain_no_match(&self, argument: &str) -> io::Result<()> {
        let Some(hint) = self.literal_hint(argument) else { return Ok(()) };
        writeln!(streams::stderr(), "hint: {hint}")
    }

    /// Returns a hint if the argument looks like a pattern or contains escapes.
    pub(super) fn literal_hint(&self, argument: &str) -> Option<String> {
        let advice = self.escape_hint(argument).or_else(|| pattern_hint(argument))?;
        Some(escape_for_terminal(&format!("'{argument}' is matched literally; {advice}")))
    }

    fn escape_hint(&self, argument: &str) -> Option<&'static str> {
        let looks_escaped = !self.escaped && argument.contains('\\') && unescape(argument).is_ok();
        looks_escaped.then_some("add --escaped if the backslashes start escape sequences")
    }

    fn optional_key(&self, argument: Option<&str>) -> anyhow::Result<Option<Key>> {
        argument.map(|argument| self.key(argument)).transpose()
    }

    pub(super) fn optional_text(&self, argument: Option<&str>) -> anyhow::Result<Option<String>> {
        argument.map(|argument| self.text(argument)).transpose()
    }
}

/// Returns advice if the argument looks like a Redis pattern.
fn pattern_hint(argument: &str) -> Option<&'static str> {
    // A pattern whose only wildcards are trailing stars, such as `user:*`, is simply a prefix.
    let without_trailing_stars = argument.trim_end_matches('*');
    if without_trailing_stars.contains(WILDCARDS) {
        Some("patterns are not supported, but `kvstore list --contains TEXT` searches within keys")
    } else if argument.ends_with('*') {
        Some("patterns are not supported, so omit the *")
    } else {
        None
    }
}

/// The options that select a range of keys.
#[derive(Debug, Args)]
pub(super) struct KeyRangeArgs {
    /// Include only keys with this prefix, which is not a pattern
    #[arg(value_name = "PREFIX")]
    positional_prefix: Option<String>,

    /// Include only keys with this prefix (an alternative to the PREFIX argument)
    #[arg(
        long,
        short,
        value_name = "PREFIX",
        conflicts_with = "positional_prefix",
        help_heading = "Key range options"
    )]
    prefix: Option<String>,

    /// Include only keys that contain this string
    #[arg(long, value_name = "TEXT", help_heading = "Key range options")]
    contains: Option<String>,

    /// First key of the range (inclusive)
    #[arg(long, value_name = "KEY", help_heading = "Key range options")]
    start: Option<String>,

    /// Last key of the range (inclusive)
    #[arg(long, value_name = "KEY", help_heading = "Key range options")]
    end: Option<String>,

    #[command(flatten)]
    syntax: KeySyntaxArgs,
}

impl KeyRangeArgs {
    pub(super) fn query(&self) -> anyhow::Result<PageQuery> {
        let start =
            self.syntax.optional_key(self.start.as_deref()).context("--start is invalid")?;
        let end = self.syntax.optional_key(self.end.as_deref()).context("--end is invalid")?;

        // Check this here, so that the error refers to the flags instead of the API parameters.
        let is_reversed = matches!((&start, &end), (Some(start), Some(end)) if start > end);
        ensure!(
            !is_reversed,
            "--start is greater than --end; swap them, and use `list --reverse` to read the range \
             backward"
        );

        let prefix = self.syntax.optional_text(self.prefix())?;
        let contains = self.syntax.optional_text(self.contains.as_deref())?;
        Ok(PageQuery { start, end, prefix, contains, ..PageQuery::default() })
    }

    /// See [`KeySyntaxArgs::explain_no_match`].
    pub(super) fn explain_no_match(&self) -> io::Result<()> {
        if let Some(prefix) = self.prefix() {
            self.syntax.explain_no_match(prefix)?;
        }
        if let Some(contains) = &self.contains {
            self.syntax.explain_no_match(contains)?;
        }
        Ok(())
    }

    fn prefix(&self) -> Option<&str> {
        self.prefix.as_deref().or(self.positional_prefix.as_deref())
    }
}
