//! Manages a background process, including its signals, exit status and log.

use std::{
    fs::File,
    os::unix::fs::FileExt,
    path::Path,
    process::{Child, Command, ExitStatus, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, WaitId, WaitIdOptions, kill_process, waitid};

use crate::{
    supervisor::Signal,
    wait::{WAIT_TIMEOUT, pause, wait_until},
};

const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of log lines in an error message.
const LOG_LINES_MAX: usize = 20;

/// A child process whose output goes to a log file. It is killed when it is dropped.
#[derive(Debug)]
pub struct ChildProcess {
    name: &'static str,
    child: Child,
    log: File,
    /// The length of the output that earlier processes wrote to the log.
    log_start: u64,
}

impl ChildProcess {
    /// Starts a command and appends its output to `log`, or to an unnamed temporary file.
    ///
    /// # Errors
    /// Returns an error if the log cannot be written or the program cannot be executed.
    pub fn start(name: &'static str, mut command: Command, log: Option<&Path>) -> Result<Self> {
        let open = |path| File::options().create(true).read(true).append(true).open(path);
        let log = log
            .map_or_else(tempfile::tempfile, open)
            .with_context(|| format!("opening the log of {name}"))?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log.try_clone()?);
        let log_start = log.metadata()?.len();
        let child = command.spawn().with_context(|| format!("starting {name}"))?;
        Ok(Self { name, child, log, log_start })
    }

    /// Returns the process ID.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the complete lines that the process has printed so far.
    ///
    /// # Errors
    /// Returns an error if the log cannot be read.
    pub fn log(&self) -> Result<String> {
        let length = self.log.metadata()?.len().saturating_sub(self.log_start);
        let mut bytes = vec![0; usize::try_from(length)?];
        self.log.read_exact_at(&mut bytes, self.log_start)?;
        bytes.truncate(bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1));
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Blocks until the log contains `part`, and returns the whole log.
    ///
    /// # Errors
    /// Returns an error if the process exits first or does not print `part` in time.
    pub fn wait_for_log(&self, part: &str) -> Result<String> {
        wait_until(part, WAIT_TIMEOUT, || {
            // Read the log last, because the process may print `part` just before it exits.
            let (has_exited, is_logged) = (self.has_exited(), self.log()?.contains(part));
            ensure!(is_logged || !has_exited, "the process has exited");
            Ok(is_logged)
        })
        .with_context(|| format!("{} did not log {part:?}: {}", self.name, self.log_tail()))?;
        self.log()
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
    /// Returns an error if the exit status has already been collected.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        // The process ID cannot be reused until the exit status has been collected.
        ensure!(self.peek_exit().is_ok(), "{} has exited: {}", self.name, self.log_tail());
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// Waits for the process to exit.
    ///
    /// # Errors
    /// Returns an error if it does not exit in time.
    pub async fn wait(&mut self) -> Result<ExitStatus> {
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while !self.has_exited() {
            ensure!(
                Instant::now() < deadline,
                "{} did not exit within {EXIT_TIMEOUT:?}",
                self.name
            );
            pause().await;
        }
        Ok(self.child.wait()?)
    }

    /// Like `wait`, but blocks the thread.
    ///
    /// # Errors
    /// Returns an error if the process does not exit in time.
    pub fn blocking_wait(&mut self) -> Result<ExitStatus> {
        wait_until("the process to exit", WAIT_TIMEOUT, || Ok(self.has_exited()))
            .with_context(|| format!("{} is still running: {}", self.name, self.log_tail()))?;
        Ok(self.child.wait()?)
    }

    /// Sends SIGTERM and waits for the process to exit.
    ///
    /// # Errors
    /// Returns an error if it has already exited or does not exit in time.
    pub async fn stop(&mut self) -> Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        self.wait().await
    }

    /// Sends SIGKILL to simulate a crash, and waits for the process to exit. It is not an error if
    /// it has already exited.
    ///
    /// # Errors
    /// Returns an error if it does not exit in time.
    pub async fn kill(&mut self) -> Result<()> {
        self.child.kill().ok();
        self.wait().await.map(drop)
    }

    fn has_exited(&self) -> bool {
        self.peek_exit().unwrap_or(true)
    }

    /// Returns whether the process has exited. Fails if its exit status has already been collected.
    fn peek_exit(&self) -> Result<bool> {
        let peek = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        Ok(waitid(WaitId::Pid(Pid::from_child(&self.child)), peek)?.is_some())
    }

    fn log_tail(&self) -> String {
        let text = self.log().unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines.get(lines.len().saturating_sub(LOG_LINES_MAX)..).unwrap_or_default().join(" | ")
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        // Wait for the exit, so that the process's directory and cgroup can be removed.
        self.child.kill().ok();
        self.blocking_wait().ok();
        if std::thread::panicking() {
            eprintln!("the log of {} ends with: {}", self.name, self.log_tail());
        }
    }
}
