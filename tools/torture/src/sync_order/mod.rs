//! Checks that the server calls fsync before it acknowledges a write. The server runs under strace,
//! and the trace must show that each write was synced before its response was sent. As a self-test,
//! the check must fail on the same trace with the syncs removed.

mod analyze;
#[cfg(test)]
mod tests;
mod trace;

use std::ffi::OsString;
use std::path::Path;
use std::process::Stdio;

use anyhow::Context as _;
use bytes::Bytes;
use kvstore_client::Client;
use tokio::task::JoinSet;

use crate::server::ServerUnderTest;
use crate::setup::TortureSetup;
use crate::summary::{TestReport, not_run};
use crate::workload::request;
use analyze::TraceAnalysis;

/// The number of sequential writes. Every fifth one is followed by a delete and a batch.
const SEQUENTIAL_WRITES: usize = 60;

/// The number of concurrent tasks.
const TASKS: usize = 16;
const WRITES_PER_TASK: usize = 20;

pub(crate) async fn run(setup: &TortureSetup) -> anyhow::Result<TestReport> {
    match tokio::process::Command::new("strace")
        .args(["-f", "true"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .await
    {
        Ok(status) if status.success() => {}
        Ok(status) => {
            return not_run(format!("strace cannot trace processes on this machine: {status}"));
        }
        Err(error) => return not_run(format!("cannot start strace: {error}")),
    }
    let trace = setup.scratch.join("sync.trace");
    let mut launch = setup.launch("sync")?;
    launch.wrapper = strace(&trace);
    let server = ServerUnderTest::start(&launch).await?;
    let acknowledged = send_writes(&server.client).await?;
    server.stop().await?;
    let text = std::fs::read(&trace).context("cannot read the trace")?;
    let text = String::from_utf8_lossy(&text);
    let analysis = analyze::analyze(&text);
    let mut violations = analysis.violations.clone();
    if analysis.covered + analysis.violations.len() != acknowledged {
        violations.push(format!(
            "{acknowledged} writes were acknowledged, but the trace shows {}",
            analysis.covered + analysis.violations.len()
        ));
    }
    violations.extend(self_test(&text, &analysis));
    let summary = format!(
        "{} acknowledgments, each after a sync that covers it ({} syncs); a trace without syncs \
         was rejected",
        analysis.covered, analysis.syncs
    );
    Ok(TestReport::new(violations, summary).audited(&[launch]))
}

/// Builds the strace command line. `-s` prevents truncated strings, because the check searches for
/// keys in log writes and `KV-Key` headers. `-D` keeps the server a direct child process, and `-yy`
/// prints paths and socket addresses.
fn strace(trace: &Path) -> Vec<OsString> {
    let calls = "trace=write,pwrite64,writev,pwritev,pwritev2,sendto,sendmsg,fsync,fdatasync,sync_file_range,msync";
    let mut arguments: Vec<OsString> = [
        "strace",
        "-D",
        "-f",
        "-ttt",
        "-yy",
        "-s",
        "1048576",
        "-e",
        calls,
        "-e",
        "signal=none",
        "-o",
    ]
    .map(OsString::from)
    .into();
    arguments.push(trace.as_os_str().to_owned());
    arguments
}

/// Writes unique keys and returns the number of acknowledged requests.
async fn send_writes(client: &Client) -> anyhow::Result<usize> {
    let mut acknowledged = 0;
    for n in 0..SEQUENTIAL_WRITES {
        let key = format!("sync-one-{n:06}-");
        request::put(client, &key, value(&key, 40 + 100 * n)).await?;
        acknowledged += 1;
        if n % 5 == 0 {
            anyhow::ensure!(
                request::delete(client, &key).await?,
                "{key} was not found by the delete"
            );
            request::batch(
                client,
                &[format!("sync-batch-{n:06}-a"), format!("sync-batch-{n:06}-b")],
            )
            .await?;
            acknowledged += 2;
        }
    }
    let mut tasks = JoinSet::new();
    for task in 0..TASKS {
        let client = client.clone();
        tasks.spawn(async move {
            for n in 0..WRITES_PER_TASK {
                let key = format!("sync-many-{task:02}-{n:06}-");
                request::put(&client, &key, value(&key, 200)).await?;
            }
            anyhow::Ok(WRITES_PER_TASK)
        });
    }
    while let Some(written) = tasks.join_next().await {
        acknowledged += written??;
    }
    Ok(acknowledged)
}

/// Returns a value that begins with its key. The log then contains the key twice, so one occurrence
/// stays intact if a block boundary splits the other.
fn value(key: &str, length: usize) -> Bytes {
    let mut value = key.as_bytes().to_vec();
    value.resize(length.max(key.len()), b'v');
    value.into()
}

/// Tests the check itself. With the syncs removed from the trace, every acknowledgment must be
/// reported as a violation.
fn self_test(text: &str, analysis: &TraceAnalysis) -> Option<String> {
    let trace_without_syncs: String =
        text.lines().filter(|line| !line.contains("sync(")).flat_map(|line| [line, "\n"]).collect();
    let without_syncs = analyze::analyze(&trace_without_syncs);
    let found = without_syncs.violations.len();
    let expected = analysis.covered + analysis.violations.len();
    (found != expected || found == 0).then(|| {
        format!(
            "the check is broken: the self-test found {found} violations in a trace without syncs \
             instead of {expected}"
        )
    })
}
