//! Fsync before acknowledgement: the server runs under strace, and the trace must show that each write was synced before its response was
//! sent. As a self-test, the check must fail on the same trace without its syncs.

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

use crate::server::Server;
use crate::setup::Setup;
use crate::summary::{TestReport, not_run};
use crate::workload::request;
use analyze::TraceAnalysis;

/// The number of sequential writes. Every fifth one is followed by a delete and a batch.
const SEQUENTIAL_WRITES: usize = 60;

/// The number of concurrent tasks, and of writes per task.
const TASKS: usize = 16;
const WRITES_PER_TASK: usize = 20;

pub(crate) async fn run(setup: &Setup) -> anyhow::Result<TestReport> {
    match tokio::process::Command::new("strace")
        .args(["-f", "true"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .await
    {
        Ok(status) if status.success() => {}
        Ok(status) => return not_run(format!("strace cannot trace here: {status}")),
        Err(error) => return not_run(format!("strace cannot be started: {error}")),
    }
    let trace = setup.scratch.join("sync.trace");
    let mut launch = setup.launch("sync")?;
    launch.wrapper = strace(&trace);
    let server = Server::start(&launch).await?;
    let acknowledged = send_writes(&server.client).await?;
    server.stop().await?;
    let text = std::fs::read(&trace).context("the trace cannot be read")?;
    let text = String::from_utf8_lossy(&text);
    let analysis = analyze::analyze(&text);
    let mut violations = analysis.violations.clone();
    if analysis.covered + analysis.violations.len() != acknowledged {
        violations.push(format!(
            "{acknowledged} writes were acknowledged, and the trace shows {}",
            analysis.covered + analysis.violations.len()
        ));
    }
    violations.extend(self_test(&text, &analysis));
    let summary = format!(
        "{} acknowledgements, each after a sync that covers it ({} syncs); a trace without syncs was rejected",
        analysis.covered, analysis.syncs
    );
    Ok(TestReport::new(violations, summary))
}

/// The strace command. `-s` avoids truncated strings, since keys are searched in the data of log writes and in the `KV-Key` headers;
/// `-D` keeps the server our child process; `-yy` prints paths and sockets.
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

/// Writes unique keys. Returns the number of acknowledged requests.
async fn send_writes(client: &Client) -> anyhow::Result<usize> {
    let mut acknowledged = 0;
    for n in 0..SEQUENTIAL_WRITES {
        let key = format!("sync-one-{n:06}-");
        request::put(client, &key, value(&key, 40 + 100 * n)).await?;
        acknowledged += 1;
        if n % 5 == 0 {
            anyhow::ensure!(request::delete(client, &key).await?, "{key} was not there to delete");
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

/// A value that begins with its key. If a block boundary of the log splits one of the two copies, the other one is whole.
fn value(key: &str, length: usize) -> Bytes {
    let mut value = key.as_bytes().to_vec();
    value.resize(length.max(key.len()), b'v');
    value.into()
}

/// A self-test of the check: without the syncs in the trace, every acknowledgement must be a fault.
fn self_test(text: &str, analysis: &TraceAnalysis) -> Option<String> {
    let trace_without_syncs: String =
        text.lines().filter(|line| !line.contains("sync(")).flat_map(|line| [line, "\n"]).collect();
    let without_syncs = analyze::analyze(&trace_without_syncs);
    let found = without_syncs.violations.len();
    let expected = analysis.covered + analysis.violations.len();
    (found != expected || found == 0)
        .then(|| format!("the self-test found {found} faults in a trace without syncs instead of {expected}: the check is broken"))
}
