//! The command line, environment and log file of a `kvstore serve` process, which can be started
//! repeatedly.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    path::{Path, PathBuf},
};

use anyhow::Result;
use tokio::process::Command;

use crate::{process::ChildProcess, wait::free_port};

/// The search path for wrapper commands.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The configuration of a server.
#[derive(Debug, Clone)]
pub struct LaunchConfig {
    binary: PathBuf,
    log: PathBuf,
    port: u16,
    /// The data directory.
    pub data_dir: PathBuf,
    /// A wrapper command with its arguments, such as a tracer.
    pub wrapper: Vec<OsString>,
    /// The server's environment variables, which can configure any setting.
    pub environment: BTreeMap<&'static str, OsString>,
}

impl LaunchConfig {
    /// Configures a server with its data in `dir/name` and its output in `dir/name.log`. It listens
    /// on a free loopback port that stays the same across restarts, so that clients can reconnect.
    ///
    /// # Errors
    /// Returns an error if no port is free.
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

    /// Returns the port on 127.0.0.1.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// Returns the server's URL.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Starts the server without waiting for it to listen.
    ///
    /// # Errors
    /// Returns an error if the log cannot be written or the program cannot be executed.
    pub fn start(&self) -> Result<ChildProcess> {
        let mut arguments =
            self.wrapper.iter().map(OsString::as_os_str).chain([self.binary.as_os_str()]);
        let mut command = isolated(arguments.next().unwrap_or_default());
        command
            .args(arguments)
            .args(["serve", "--listen", &format!("127.0.0.1:{}", self.port), "--data-dir"])
            .arg(&self.data_dir);
        command.envs(&self.environment);
        ChildProcess::start("kvstore", command, self.log.clone())
    }

    /// Returns a client subcommand of the same binary that connects to this server.
    #[must_use]
    pub fn client(&self, subcommand: &str) -> Command {
        let mut command = self.command();
        command.args([subcommand, "--url", &self.url()]);
        command
    }

    /// Returns a command for the same binary, without arguments or settings.
    #[must_use]
    pub fn command(&self) -> Command {
        isolated(self.binary.as_os_str())
    }
}

/// Creates a command that does not inherit this process's environment, which may contain kvstore
/// settings.
fn isolated(program: &OsStr) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("PATH", PATH);
    command
}
