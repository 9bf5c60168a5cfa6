//! Manages a server process for the benchmark and the fault-injection tests, including its
//! readiness check, signals, exit status and log file.

use std::{
    fs::File,
    path::PathBuf,
    process::{ExitStatus, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, kill_process};
use tokio::process::{Child, Command};

use crate::supervisor::Signal;

/// The timeouts for startup, for a normal exit, and for the exit of a dropped process.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
const REAP_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The maximum number of log lines in an error message.
const LOG_LINES_MAX: usize = 10;

/// A child process whose output goes to a log file. It is killed when it is dropped.
#[derive(Debug)]
pub struct ChildProcess {
    name: &'static str,
    child: Child,
    pid: u32,
    log: PathBuf,
    started: Instant,
}

impl ChildProcess {
    /// Starts a command and overwrites `log` with its output.
    ///
    /// # Errors
    /// Returns an error if the log cannot be written or the program cannot be executed.
    pub fn start(name: &'static str, mut command: Command, log: PathBuf) -> Result<Self> {
        let out = File::create(&log).with_context(|| format!("writing {}", log.display()))?;
        command.stdin(Stdio::null()).stdout(out.try_clone()?).stderr(out).kill_on_drop(true);
        let started = Instant::now();
        let child = command.spawn().with_context(|| format!("starting {name}"))?;
        let pid = child.id().context("the process exited immediately")?;
        Ok(Self { name, child, pid, log, started })
    }

    /// Returns the process ID.
    #[must_use]
    pub const fn pid(&self) -> u32 {
        self.pid
    }

    /// Polls `ready` until it returns true. Returns the time since the process started.
    ///
    /// # Errors
    /// Returns an error if the process exits or does not become ready in time.
    pub async fn wait_ready<F: Future<Output = bool>>(
        &mut self,
        mut ready: impl FnMut() -> F,
    ) -> Result<Duration> {
        while self.started.elapsed() < STARTUP_TIMEOUT {
            if ready().await {
                return Ok(self.started.elapsed());
            }
            self.check_running()?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        bail!("{} was not ready after {STARTUP_TIMEOUT:?}: {}", self.name, self.log_tail())
    }

    /// Checks that the process is still running.
    ///
    /// # Errors
    /// If it has exited, returns an error with the exit status and the end of the log.
    pub fn check_running(&mut self) -> Result<()> {
        match self.child.try_wait()? {
            None => Ok(()),
            Some(status) => bail!("{} exited with {status}: {}", self.name, self.log_tail()),
        }
    }

    /// Sends a signal, such as SIGSTOP.
    ///
    /// # Errors
    /// Returns an error if the process has exited.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = self.child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        Ok(kill_process(pid.with_context(|| format!("{} has exited", self.name))?, signal)?)
    }

    /// Waits for the process to exit.
    ///
    /// # Errors
    /// Returns an error if it does not exit in time.
    pub async fn wait(&mut self) -> Result<ExitStatus> {
        let status = tokio::time::timeout(EXIT_TIMEOUT, self.child.wait()).await;
        Ok(status
            .with_context(|| format!("{} did not exit within {EXIT_TIMEOUT:?}", self.name))??)
    }

    /// Sends SIGTERM and waits for the process to exit.
    ///
    /// # Errors
    /// Returns an error if it has already exited or does not exit in time.
    pub async fn stop(&mut self) -> Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        self.wait().await
    }

    /// Like `stop`, but falls back to SIGKILL.
    ///
    /// # Errors
    /// Returns an error if the process still does not exit.
    pub async fn stop_or_kill(&mut self) -> Result<()> {
        match self.stop().await {
            Ok(_) => Ok(()),
            Err(_) => self.kill().await,
        }
    }

    /// Sends SIGKILL to simulate a crash, and waits for the process to exit. It is not an error if
    /// it has already exited.
    ///
    /// # Errors
    /// Returns an error if it does not exit in time.
    pub async fn kill(&mut self) -> Result<()> {
        self.child.start_kill().ok();
        self.wait().await.map(drop)
    }

    fn log_tail(&self) -> String {
        let text = std::fs::read(&self.log).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().collect();
        lines.get(lines.len().saturating_sub(LOG_LINES_MAX)..).unwrap_or_default().join(" | ")
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        reap(&mut self.child);
    }
}

/// Kills a process and waits for it to exit, so that its directory and cgroup can be removed.
pub fn reap(child: &mut Child) {
    let deadline = Instant::now() + REAP_TIMEOUT;
    // This fails if the process has already exited.
    child.start_kill().ok();
    while matches!(child.try_wait(), Ok(None)) && Instant::now() < deadline {
        std::thread::park_timeout(POLL_INTERVAL);
    }
}
