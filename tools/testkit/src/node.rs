//! One machine of a [`Deployment`](crate::Deployment), whose server may be running or down.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr},
    ops::DerefMut,
    path::Path,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};

use crate::{
    faults::Faults,
    http::{http_request, http_status},
    launch::{LaunchConfig, start_server},
    ports::free_port,
    process::ChildProcess,
    proxy::Proxy,
    supervisor::Signal,
};

/// The timeout for requests to a node, which may be paused.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// A server that listens. Dropping it kills the process.
#[derive(Debug)]
pub struct Server {
    pub process: ChildProcess,
    /// The URL from the server's banner.
    pub url: String,
}

/// `S` lets a test suite wrap each running server in a type with its own helpers.
#[derive(Debug)]
pub struct Node<S = Box<Server>> {
    /// `None` while the node is down.
    pub server: Option<S>,
    pub name: String,
    pub launch: LaunchConfig,
    /// The URL at which the other nodes reach this node.
    pub url: String,
    /// A reserved address, on which the node listens after `Deployment::with_redis`.
    pub redis_address: String,
    /// After `Deployment::with_faults`, the other nodes connect through this proxy, and from the
    /// address `source`. Clients bypass it.
    pub proxy: Arc<Proxy>,
    pub source: IpAddr,
    pub faults: Faults,
}

impl<S: From<Server> + DerefMut<Target = Server>> Node<S> {
    pub(crate) fn new(binary: &Path, dir: &Path, prefix: &str, index: u8) -> Result<Self> {
        let name = format!("{prefix}-{index}");
        let launch = LaunchConfig::new(binary, dir, &name)?;
        Ok(Self {
            server: None,
            url: launch.url(),
            redis_address: format!("127.0.0.1:{}", free_port()?),
            proxy: Arc::new(Proxy::start(launch.port())?),
            source: Ipv4Addr::new(127, 0, 1, index + 1).into(),
            faults: Faults::new(dir, &name),
            name,
            launch,
        })
    }

    /// Returns the host and port for HTTP clients.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.launch.port())
    }

    /// Closes the node's proxy, and makes the other nodes reach it through a new one.
    pub fn move_to_new_proxy(&mut self) -> Result<()> {
        self.proxy.refuse();
        self.proxy = Arc::new(Proxy::start(self.launch.port())?);
        self.url = format!("http://127.0.0.1:{}", self.proxy.port());
        Ok(())
    }

    /// Starts the server and waits until it listens.
    pub(crate) fn start(&mut self, arguments: &[&str]) -> Result<()> {
        let mut command = self.launch.serve_command();
        command.args(arguments);
        let (process, url) = start_server(command, Some(&self.launch.log))
            .with_context(|| format!("starting {}", self.name))?;
        self.server = Some(Server { process, url }.into());
        Ok(())
    }

    /// Sends a signal. Errors are ignored, because a node that lost its disk may have exited.
    pub fn signal(&self, signal: Signal) {
        self.server.as_ref().map(|server| server.process.signal(signal));
    }

    /// Sends SIGTERM and checks that the server exits cleanly.
    pub fn stop(&mut self) -> Result<()> {
        let mut server = self.server.take().context("the node is not running")?;
        server.process.signal(Signal::TERM)?;
        let status = server.process.blocking_wait()?;
        ensure!(status.success(), "{} exited with {status} after SIGTERM", self.name);
        Ok(())
    }

    /// Kills the server and deletes its data.
    pub fn wipe(&mut self) -> Result<()> {
        self.server = None;
        if self.launch.data_dir.exists() {
            fs::remove_dir_all(&self.launch.data_dir)?;
        }
        Ok(())
    }

    /// Fails with the end of the log if the server has exited.
    pub fn check_running(&mut self) -> Result<()> {
        let server = self.server.as_mut().context("the node was not started")?;
        server.process.check_running().with_context(|| self.name.clone())
    }

    /// Checks that the node serves a linearizable read, which implies that it has applied all
    /// acknowledged writes.
    pub fn check_serving(&self) -> Result<()> {
        let response = self.get("/kv-store/v1/kv/probe/")?;
        let body = response.lines().last().unwrap_or_default();
        ensure!(matches!(http_status(&response), 200 | 404), "{}: {body}", self.name);
        Ok(())
    }

    /// Sends a GET request, and returns the response with its headers.
    pub fn get(&self, path: &str) -> Result<String> {
        Ok(http_request(&self.address(), &format!("GET {path}"), "", b"", PROBE_TIMEOUT)?)
    }

    /// Returns how often a string occurs in the logs of all of the node's processes.
    pub fn times_logged(&self, text: &str) -> usize {
        fs::read_to_string(&self.launch.log).map_or(0, |log| log.matches(text).count())
    }
}
