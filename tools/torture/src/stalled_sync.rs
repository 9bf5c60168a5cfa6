//! Stalls a sync of the write-ahead log, as a hung disk would. During the stall, the server must
//! respond promptly to reads, `/livez` and health requests. If the stall lasts long enough, the
//! health endpoint must report `stalled`, and the waiting write must fail with an unknown outcome.

use std::time::Duration;

use anyhow::Context as _;
use kvstore_client::{Client, ClientError, WriteOutcome};
use kvstore_testkit::http_request;
use tokio::time::{Instant, timeout};

use crate::server::ServerUnderTest;
use crate::setup::TortureSetup;
use crate::summary::TestReport;
use crate::workload::request;

/// The time limit for each probe. It allows for a machine that is busy with other work.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// After 30 s, the server reports the stall and fails the write with an unknown outcome. It checks
/// for this once per second.
const REPORT_TIMEOUT: Duration = Duration::from_secs(33);

/// How soon a write must succeed after the stall ends.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn run(setup: &TortureSetup, stall: Duration) -> anyhow::Result<TestReport> {
    let (launch, faults) = setup.launch_with_faults("stalled-sync")?;
    let mut server = ServerUnderTest::start(&launch).await?;
    let client = server.client.clone();
    request::put(&client, "before", "1".into()).await?;
    faults.break_disk("stall");
    let started_at = Instant::now();
    let writer = client.clone();
    let write =
        tokio::spawn(
            async move { (request::put(&writer, "during", "2".into()).await, Instant::now()) },
        );
    let mut probes = ProbeResults::default();
    while started_at.elapsed() < stall && probes.violations.is_empty() {
        probes.probe(&client, launch.port(), started_at).await;
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
    let stall_ended_at = Instant::now();
    faults.heal_disk();
    let (response, responded_at) = write.await?;
    server.process.check_running()?;
    let mut violations = std::mem::take(&mut probes.violations);
    if violations.is_empty() {
        violations.extend(check_write_response(&response, responded_at < stall_ended_at, stall));
    }
    if stall > REPORT_TIMEOUT
        && violations.is_empty()
        && probes.stalled_after.is_none_or(|after| after > REPORT_TIMEOUT)
    {
        violations.push(format!(
            "the health endpoint reported `stalled` after {:?}, but the limit is \
             {REPORT_TIMEOUT:?}",
            probes.stalled_after
        ));
    }
    let recovery_time = wait_for_recovery(&client, stall_ended_at).await?;
    if request::get(&client, "during").await?.as_deref() != Some(b"2".as_slice()) {
        violations.push("the write whose sync stalled and then succeeded is missing".to_owned());
    }
    server.stop().await?;
    let stall_report = probes
        .stalled_after
        .map_or_else(String::new, |after| format!(", `stalled` reported after {after:.1?}"));
    let summary = format!(
        "{stall:?}{stall_report}; {} responses to reads, health and /livez during the stall, the \
         slowest in {:.2?}; a write succeeded {recovery_time:.2?} after the stall",
        probes.count, probes.slowest
    );
    Ok(TestReport::new(violations, summary).audited(&[launch]))
}

/// The results of the probes sent during the stall.
#[derive(Default)]
struct ProbeResults {
    count: u32,
    slowest: Duration,
    /// The time at which the health endpoint first reported `stalled`.
    stalled_after: Option<Duration>,
    violations: Vec<String>,
}

impl ProbeResults {
    async fn probe(&mut self, client: &Client, port: u16, started_at: Instant) {
        let read = async { request::get(client, "before").await?.context("the value is missing") };
        self.timed("a read", started_at, read).await;
        self.timed("/livez", started_at, livez(port)).await;
        let health = async { Ok(client.health().await?) };
        let state = self.timed("health", started_at, health).await.and_then(|health| {
            let state = health.document.pointer("/storage/state")?.as_str()?;
            Some(state.to_owned())
        });
        if state.as_deref() == Some("stalled") {
            self.stalled_after.get_or_insert_with(|| started_at.elapsed());
        }
    }

    async fn timed<T>(
        &mut self,
        description: &str,
        started_at: Instant,
        response: impl Future<Output = anyhow::Result<T>>,
    ) -> Option<T> {
        let (sent_at, at) = (Instant::now(), started_at.elapsed());
        let response = timeout(PROBE_TIMEOUT, response).await;
        self.count += 1;
        self.slowest = self.slowest.max(sent_at.elapsed());
        match response {
            Ok(Ok(response)) => return Some(response),
            Ok(Err(error)) => self
                .violations
                .push(format!("{description}, {at:.1?} after the sync began: {error:#}")),
            Err(_) => self.violations.push(format!(
                "{description}, sent {at:.1?} after the sync began, got no response within \
                 {PROBE_TIMEOUT:?}"
            )),
        }
        None
    }
}

/// Requests `/livez` directly, because the client only offers a readiness check, which tests more
/// than liveness.
async fn livez(port: u16) -> anyhow::Result<()> {
    let response =
        http_request(&format!("127.0.0.1:{port}"), "GET /livez", "", b"", PROBE_TIMEOUT)?;
    anyhow::ensure!(response.starts_with("HTTP/1.1 200 "), "unexpected response {response:?}");
    Ok(())
}

/// Checks the response to the write that waited for the sync, and returns a violation if it is
/// wrong.
fn check_write_response(
    response: &Result<(), ClientError>,
    responded_during_stall: bool,
    stall: Duration,
) -> Option<String> {
    match response {
        Ok(()) if responded_during_stall => {
            Some("a write was acknowledged before its sync had finished".to_owned())
        }
        Ok(()) if stall > REPORT_TIMEOUT => {
            Some(format!("a write waited {stall:?} for its response"))
        }
        Err(error)
            if stall < REPORT_TIMEOUT
                || !responded_during_stall
                || error.outcome() != WriteOutcome::Unknown =>
        {
            Some(format!("the write that waited for the sync failed unexpectedly: {error:?}"))
        }
        Ok(()) | Err(_) => None,
    }
}

/// Waits until a write succeeds, and returns the time since the stall ended.
async fn wait_for_recovery(client: &Client, stall_ended_at: Instant) -> anyhow::Result<Duration> {
    loop {
        match request::put(client, "after", "3".into()).await {
            Ok(()) => return Ok(stall_ended_at.elapsed()),
            Err(error) if stall_ended_at.elapsed() > RECOVERY_TIMEOUT => {
                return Err(error).context("a write after the stall");
            }
            Err(_) => tokio::time::sleep(PROBE_INTERVAL).await,
        }
    }
}
