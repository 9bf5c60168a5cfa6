//! Configures and starts `kvstore serve` processes for tests, fault injection and benchmarks.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result};

use crate::{ports::free_port, process::ChildProcess};

/// The search path for wrapper commands.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Runs a `kvstore serve` command and blocks until the server listens. Returns the process and the
/// server's URL.
///
/// # Errors
/// Returns an error with the end of the log if the server does not start.
pub fn start_server(command: Command, log: Option<&Path>) -> Result<(ChildProcess, String)> {
    let mut process = ChildProcess::start("kvstore", command, log)?;
    // Prefer an error that includes the exit status.
    let banner = process
        .wait_for_log("stop     Ctrl-C")
        .or_else(|error| process.check_running().and(Err(error)))?;
    let url = banner
        .lines()
        .find_map(|line| line.trim().strip_prefix("API")?.strip_suffix("/kv-store/v1/"))
        .with_context(|| format!("the banner has no URL: {banner}"))?;
    Ok((process, url.trim().to_owned()))
}

/// The configuration of a server, which can be started repeatedly.
#[derive(Debug, Clone)]
pub struct LaunchConfig {
    /// The path of the `kvstore` binary.
    pub binary: PathBuf,
    /// The file to which the server's output is appended.
    pub log: PathBuf,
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

    /// Configures a cluster whose nodes are named `name-0`, `name-1` and so on. A `count` of 1
    /// results in a single node.
    ///
    /// # Errors
    /// Returns an error if no port is free.
    pub fn cluster(binary: &Path, dir: &Path, name: &str, count: usize) -> Result<Vec<Self>> {
        let mut nodes = (0..count)
            .map(|number| Self::new(binary, dir, &format!("{name}-{number}")))
            .collect::<Result<Vec<_>>>()?;
        if count > 1 {
            let members: Vec<_> = nodes.iter().map(Self::url).collect();
            nodes.iter_mut().for_each(|node| node.set_members(&members));
        }
        Ok(nodes)
    }

    /// Sets the addresses of the cluster's members, for example to reach them through proxies, and
    /// the secret that they share.
    pub fn set_members(&mut self, members: &[String]) {
        self.environment.insert("REPLICA_NODES", members.join(",").into());
        self.environment
            .entry("KVSTORE_CLUSTER_SECRET")
            .or_insert("the-secret-of-a-test-cluster".into());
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

    /// Starts the server and waits until it listens.
    ///
    /// # Errors
    /// Returns an error with the end of the log if the server does not start.
    pub async fn start(&self) -> Result<ChildProcess> {
        let (command, log) = (self.serve_command(), self.log.clone());
        let (process, _) =
            tokio::task::spawn_blocking(move || start_server(command, Some(&log))).await??;
        Ok(process)
    }

    /// Returns the server's command, for callers that extend it before [`start_server`].
    #[must_use]
    pub fn serve_command(&self) -> Command {
        let mut arguments =
            self.wrapper.iter().map(OsString::as_os_str).chain([self.binary.as_os_str()]);
        let mut command = isolated(arguments.next().unwrap_or_default());
        command
            .args(arguments)
            .args(["serve", "--listen", &format!("127.0.0.1:{}", self.port), "--data-dir"])
            .arg(&self.data_dir);
        command.envs(&self.environment);
        command
    }

    /// Returns a client subcommand of the same binary that connects to this server.
    #[must_use]
    pub fn client(&self, subcommand: &str) -> tokio::process::Command {
        let mut command = self.command();
        command.args([subcommand, "--url", &self.url()]);
        command
    }

    /// Returns a command for the same binary, without arguments or settings.
    #[must_use]
    pub fn command(&self) -> tokio::process::Command {
        isolated(self.binary.as_os_str()).into()
    }
}

/// Creates a command that does not inherit this process's environment, which may contain kvstore
/// settings.
fn isolated(program: &OsStr) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("PATH", PATH);
    command
}
