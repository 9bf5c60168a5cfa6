//! Asks the user to confirm a destructive action.

use std::io::{self, BufRead as _, IsTerminal as _, Write as _};

use anyhow::ensure;

/// Asks a yes-or-no question on the terminal. If standard input is not a terminal, fails with the
/// error message in `unattended`.
pub(crate) fn confirm(question: &str, unattended: &str) -> anyhow::Result<bool> {
    ensure!(io::stdin().is_terminal(), "{unattended}");
    write!(io::stderr(), "{question} [y/N] ")?;
    io::stderr().flush()?;
    let mut response = String::new();
    io::stdin().lock().read_line(&mut response)?;
    Ok(matches!(response.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
}
