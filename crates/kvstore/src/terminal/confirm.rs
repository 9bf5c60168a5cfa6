//! Asks the user to confirm a destructive action.

use std::io::{self, BufRead as _, IsTerminal as _, Write as _};

use anyhow::ensure;

use super::escapes::escape_for_terminal;

/// Asks a yes-or-no question on the terminal. If standard input is not a terminal, fails with the
/// message `no_terminal_error`.
pub(crate) fn confirm(question: &str, no_terminal_error: &str) -> anyhow::Result<bool> {
    ensure!(io::stdin().is_terminal(), "{no_terminal_error}");

    write!(io::stderr(), "{} [y/N] ", escape_for_terminal(question))?;
    io::stderr().flush()?;

    let mut response = String::new();
    io::stdin().lock().read_line(&mut response)?;
    Ok(matches!(response.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
}
