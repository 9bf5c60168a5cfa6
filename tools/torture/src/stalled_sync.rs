//! A sync of the write-ahead log that does not end for a while, as on a disk that stands still. Meanwhile the server must answer reads,
//! `/livez` and health at once. Once the stall is long, health must say `stalled`, and the write that waits gets its answer: unknown.

use std::time::Duration;

use anyhow::Context as _;
use kvstore_client::{Client, ClientError, WriteOutcome};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use crate::server::Server;
use crate::setup::Setup;
use crate::shim::Shim;
use crate::summary::{Report, not_run};
use crate::workload::request;

/// The time within which a question must be answered. The machine may have other work to do.
const ANSWER_MAX: Duration = Duration::from_secs(2);

const ASK_EVERY: Duration = Duration::from_millis(250);

/// After 30 s the server reports a stall, and a write as unknown. It looks once a second.
const REPORTED_MAX: Duration = Duration::from_secs(33);

/// The time within which a write must succeed after the stall.
const RETURN_MAX: Duration = Duration::from_secs(10);

pub(crate) async fn run(setup: &Setup, stall: Duration) -> anyhow::Result<Report> {
    let shim = match Shim::compile(&setup.scratch).await {
        Ok(shim) => shim,
        Err(error) => {
            return not_run(format!("the library for fault injection can't be compiled: {error:#}"));
        }
    };
    let (launch, trigger) = shim.launch(setup, "stalled-sync")?;
    let mut server = Server::start(&launch).await?;
    let client = server.client.clone();
    request::put(&client, "before", "1".into()).await?;
    std::fs::write(&trigger, "stall")?;
    let began = Instant::now();
    let writer = client.clone();
    let write =
        tokio::spawn(
            async move { (request::put(&writer, "during", "2".into()).await, Instant::now()) },
        );
    let mut answers = Answers::default();
    while began.elapsed() < stall && answers.faults.is_empty() {
        answers.ask(&client, launch.port(), began).await;
        tokio::time::sleep(ASK_EVERY).await;
    }
    let ended = Instant::now();
    std::fs::remove_file(&trigger)?;
    let (answer, answered) = write.await?;
    server.process.check_running()?;
    let mut faults = std::mem::take(&mut answers.faults);
    if faults.is_empty() {
        faults.extend(wrong_answer(&answer, answered < ended, stall));
    }
    if stall > REPORTED_MAX
        && faults.is_empty()
        && answers.stalled_after.is_none_or(|after| after > REPORTED_MAX)
    {
        faults.push(format!(
            "health said `stalled` after {:?}, and should within {REPORTED_MAX:?}",
            answers.stalled_after
        ));
    }
    let back = returns(&client, ended).await?;
    if request::get(&client, "during").await?.as_deref() != Some(b"2".as_slice()) {
        faults.push("the write whose sync stalled and succeeded is not there".to_owned());
    }
    server.stop().await?;
    let told = answers
        .stalled_after
        .map_or_else(String::new, |after| format!(", `stalled` told after {after:.1?}"));
    let counted = format!(
        "{stall:?}{told}; meanwhile {} answers to reads, health and /livez, the slowest in {:.2?}; a write succeeded {back:.2?} after it",
        answers.count, answers.slowest
    );
    Ok(Report::of(faults, counted))
}

/// Answers to what is asked during the stall.
#[derive(Default)]
struct Answers {
    count: u32,
    slowest: Duration,
    /// When health first said `stalled`.
    stalled_after: Option<Duration>,
    faults: Vec<String>,
}

impl Answers {
    async fn ask(&mut self, client: &Client, port: u16, began: Instant) {
        let read = async { request::get(client, "before").await?.context("the value is gone") };
        self.timed("a read", began, read).await;
        self.timed("/livez", began, livez(port)).await;
        let health = async { Ok(client.health().await?) };
        let state = self.timed("health", began, health).await.and_then(|health| {
            let state = health.document.pointer("/storage/state")?.as_str()?;
            Some(state.to_owned())
        });
        if state.as_deref() == Some("stalled") {
            self.stalled_after.get_or_insert_with(|| began.elapsed());
        }
    }

    async fn timed<T>(
        &mut self,
        what: &str,
        began: Instant,
        answer: impl Future<Output = anyhow::Result<T>>,
    ) -> Option<T> {
        let (asked, at) = (Instant::now(), began.elapsed());
        let answer = timeout(ANSWER_MAX, answer).await;
        self.count += 1;
        self.slowest = self.slowest.max(asked.elapsed());
        match answer {
            Ok(Ok(answer)) => return Some(answer),
            Ok(Err(error)) => {
                self.faults.push(format!("{what}, {at:.1?} after the sync began: {error:#}"))
            }
            Err(_) => self.faults.push(format!(
                "{what}, asked {at:.1?} after the sync began, had no answer within {ANSWER_MAX:?}"
            )),
        }
        None
    }
}

/// The client's own question for readiness goes further than this one.
async fn livez(port: u16) -> anyhow::Result<()> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
    stream
        .write_all(
            format!("GET /livez HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nConnection: close\r\n\r\n")
                .as_bytes(),
        )
        .await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    anyhow::ensure!(answer.starts_with("HTTP/1.1 200 "), "answered {answer:?}");
    Ok(())
}

/// What is wrong with the answer to the write that waited for the sync.
fn wrong_answer(
    answer: &Result<(), ClientError>,
    is_early: bool,
    stall: Duration,
) -> Option<String> {
    match answer {
        Ok(()) if is_early => Some("a write was acknowledged before its sync had ended".to_owned()),
        Ok(()) if stall > REPORTED_MAX => Some(format!("a write waited {stall:?} for its answer")),
        Err(error)
            if stall < REPORTED_MAX || !is_early || error.outcome() != WriteOutcome::Unknown =>
        {
            Some(format!("the write that waited for the sync was answered: {error:?}"))
        }
        Ok(()) | Err(_) => None,
    }
}

/// Waits until a write succeeds, and returns the time since the stall ended.
async fn returns(client: &Client, ended: Instant) -> anyhow::Result<Duration> {
    loop {
        match request::put(client, "after", "3".into()).await {
            Ok(()) => return Ok(ended.elapsed()),
            Err(error) if ended.elapsed() > RETURN_MAX => {
                return Err(error).context("a write after the stall");
            }
            Err(_) => tokio::time::sleep(ASK_EVERY).await,
        }
    }
}
