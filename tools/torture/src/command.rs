//! Runs an operator's `kvstore` commands with a time limit.

use std::process::Stdio;

use anyhow::Context as _;
use kvstore_testkit::WAIT_TIMEOUT;
use tokio::process::Command;

/// Runs a command. If it fails, the error includes its output.
pub(crate) async fn run(mut command: Command) -> anyhow::Result<()> {
    let arguments: Vec<_> = command
        .as_std()
        .get_args()
        .map(|argument| argument.to_string_lossy().into_owned())
        .collect();
    let output = tokio::time::timeout(
        WAIT_TIMEOUT * 2,
        command.stdin(Stdio::null()).kill_on_drop(true).output(),
    )
    .await;
    let output = output.with_context(|| format!("`{}` timed out", arguments.join(" ")))??;
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
        .trim()
        .replace('\n', " | ");
    anyhow::ensure!(
        output.status.success(),
        "`{}` failed with {}: {printed}",
        arguments.join(" "),
        output.status
    );
    Ok(())
}
