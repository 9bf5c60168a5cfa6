//! Runs command-line tools with a time limit and captures their output or their peak memory usage
//! (RSS).

use std::{
    process::Stdio,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use tokio::process::Command;

use crate::usage::peak_resident;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

/// The duration and memory usage of a tool's run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ToolUsage {
    pub(crate) elapsed: Duration,
    /// The peak RSS in bytes, sampled every [`SAMPLE_INTERVAL`].
    pub(crate) peak_resident: u64,
}

/// Runs a tool to completion within a time limit and samples its peak RSS.
pub(crate) async fn run_measured(
    name: &'static str,
    mut command: Command,
    limit: Duration,
) -> Result<ToolUsage> {
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
    let started = Instant::now();
    let child = command.spawn().with_context(|| format!("starting {name}"))?;
    let pid = child.id().context("the process exited immediately")?;
    let mut peak = 0;
    let sample = async {
        loop {
            // This fails once the process has exited, so keep the last sample.
            peak = peak_resident(pid).unwrap_or(peak);
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    };
    let output = tokio::select! {
        output = child.wait_with_output() => output?,
        () = sample => bail!("memory sampling stopped unexpectedly"),
        () = tokio::time::sleep(limit) => bail!("{name} did not finish within {limit:?}"),
    };
    ensure!(
        output.status.success(),
        "{name} failed with {}: {}",
        output.status,
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(ToolUsage { elapsed: started.elapsed(), peak_resident: peak })
}

/// Runs a tool to completion within a time limit and returns its stdout. If the tool fails, the
/// error contains its stderr.
pub(crate) async fn run_tool(name: &str, mut command: Command, limit: Duration) -> Result<String> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let child = command.spawn().with_context(|| format!("starting {name}; is it installed?"))?;
    let output = tokio::time::timeout(limit, child.wait_with_output())
        .await
        .with_context(|| format!("{name} did not finish within {limit:?}"))??;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if !output.status.success() {
        bail!(
            "{name} failed with {}: {} {}",
            output.status,
            stdout.trim(),
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(stdout)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn tool_error_includes_stderr() {
        let mut command = Command::new("sh");
        command.args(["-c", "echo broken >&2; exit 3"]);
        let error = run_tool("sh", command, Duration::from_secs(10)).await.unwrap_err().to_string();
        assert!(error.contains("broken"), "{error}");
    }
}
