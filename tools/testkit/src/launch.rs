//! `Launch`: the command line, the environment and the log file of a `kvstore serve` process, which may be started many times.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    path::{Path, PathBuf},
};

use anyhow::Result;
use tokio::process::Command;

use crate::{process::Process, wait::free_port};

/// The directories in which wrapper commands are searched.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The configuration of a server.
#[derive(Debug, Clone)]
pub struct Launch {
    binary: PathBuf,
    log: PathBuf,
    port: u16,
    /// The data directory.
    pub data_dir: PathBuf,
    /// A wrapper command with its arguments, such as a tracer.
    pub wrapper: Vec<OsString>,
    /// The variables that the server gets. Each setting has one.
    pub environment: BTreeMap<&'static str, OsString>,
}

impl Launch {
    /// A server with its data in `folder/name` and its output in `folder/name.log`. It listens on a free port of loopback, the same at
    /// each start, so that clients can reconnect.
    ///
    /// # Errors
    /// No port is free.
    pub fn new(binary: &Path, dir: &Path, name: &str) -> Result<Self> {
        Ok(Self {
            binary: binary.to_owned(),
            log: dir.join(format!("{name}.log")),
            port: free_port()?,
            data_dir: dir.join(name),
            wrapper: Vec::new(),
            environment: BTreeMap::new(),
        })
    }

    /// The port on 127.0.0.1.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// The server's URL.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Starts the server. It does not listen yet.
    ///
    /// # Errors
    /// The log can't be written, or the program can't be executed.
    pub fn start(&self) -> Result<Process> {
        let mut arguments =
            self.wrapper.iter().map(OsString::as_os_str).chain([self.binary.as_os_str()]);
        let mut command = isolated(arguments.next().unwrap_or_default());
        command
            .args(arguments)
            .args(["serve", "--listen", &format!("127.0.0.1:{}", self.port), "--data-dir"])
            .arg(&self.data_dir);
        command.envs(&self.environment);
        Process::start("kvstore", command, self.log.clone())
    }

    /// A client command of the same binary for this server.
    #[must_use]
    pub fn client(&self, subcommand: &str) -> Command {
        let mut command = self.command();
        command.args([subcommand, "--url", &self.url()]);
        command
    }

    /// The same binary, without arguments or settings.
    #[must_use]
    pub fn command(&self) -> Command {
        isolated(self.binary.as_os_str())
    }
}

/// A command without the environment of this process, in which many variables are settings of kvstore.
fn isolated(program: &OsStr) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("PATH", PATH);
    command
}
