//! Runs a server under a supervising shell that waits for a pipe from this process to close. The
//! shell then stops the server and removes its directory, even if the test panics, is killed, or
//! keeps the server in a `static`. If the shell itself is killed, the kernel stops the server.

use std::{
    fs::File,
    io::{BufRead, BufReader, Write},
    os::unix::process::CommandExt,
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::{Context, Result};
use rustix::process::{Pid, kill_process};

use crate::wait::wait_until;

/// A Unix signal to send to a server.
pub type Signal = rustix::process::Signal;

/// How long to wait for a server to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The supervisor script. Its arguments are the default stop signal, the server's directory and the
/// command. From stdin, it reads an optional stop signal, followed by `keep` if the directory must
/// be preserved.
const SCRIPT: &str = r#"
signal=$1 folder=$2; shift 2
setpriv --pdeathsig "$signal" -- "$@" </dev/null >&2 &
server=$!
echo $server
exec >&2
read -r asked keep || asked=$signal
kill -s "$asked" $server 2>/dev/null
wait $server
[ "$keep" = keep ] || rm -rf -- "$folder"
"#;

/// A running server and its supervising shell.
#[derive(Debug)]
pub(crate) struct SupervisedServer {
    shell: Child,
    pid: Pid,
}

impl SupervisedServer {
    /// Starts a command and appends its output to `log`. On drop, the server receives `signal` (a
    /// name without the SIG prefix) and `dir` is removed.
    pub(crate) fn start(command: &[String], signal: &str, dir: &Path, log: &Path) -> Result<Self> {
        let log = File::options()
            .create(true)
            .append(true)
            .open(log)
            .with_context(|| format!("opening {}", log.display()))?;
        let mut shell = Command::new("sh");
        shell.args(["-c", SCRIPT, "guard", signal]).arg(dir).args(command);
        // Use a separate process group, so that Ctrl-C on the tests does not kill the shell before
        // it has cleaned up.
        shell.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log).process_group(0);
        let mut shell = shell.spawn().context("starting a shell")?;
        let mut line = String::new();
        BufReader::new(shell.stdout.take().context("the shell has no stdout pipe")?)
            .read_line(&mut line)?;
        let pid = line
            .trim()
            .parse()
            .ok()
            .and_then(Pid::from_raw)
            .context("the shell did not print the server's process ID")?;
        Ok(Self { shell, pid })
    }

    pub(crate) const fn pid(&self) -> Pid {
        self.pid
    }

    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        kill_process(self.pid, signal)
            .with_context(|| format!("sending {signal:?} to process {:?}", self.pid))
    }

    /// Returns whether the server has exited.
    pub(crate) fn has_exited(&self) -> bool {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.pid.as_raw_nonzero()))
            .unwrap_or_default();
        // The state follows the process name in parentheses. An exited process remains a zombie
        // until the shell reaps it.
        stat.rsplit_once(") ").is_none_or(|(_, rest)| rest.starts_with('Z'))
    }

    /// Stops the server with this signal and waits for it to exit, without removing its directory.
    pub(crate) fn stop(mut self, signal: &str) -> Result<()> {
        let pipe = self.shell.stdin.as_mut().context("the shell has no stdin pipe")?;
        writeln!(pipe, "{signal} keep").context("writing to the shell")?;
        // Resume the server in case it was suspended with SIGSTOP, because a suspended process
        // handles no signal except SIGKILL.
        self.signal(Signal::CONT).ok();
        wait_until("the server to exit", EXIT_TIMEOUT, || Ok(self.shell.try_wait()?.is_some()))
    }
}

impl Drop for SupervisedServer {
    fn drop(&mut self) {
        drop(self.shell.stdin.take());
        if !self.has_exited() {
            self.signal(Signal::CONT).ok();
        }
        wait_until("the server to exit", EXIT_TIMEOUT, || Ok(self.shell.try_wait()?.is_some()))
            .ok();
    }
}
