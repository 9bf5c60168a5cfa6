//! Runs Prometheus to scrape test servers and evaluate alerts.

use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    path::Path,
    time::Duration,
};

use anyhow::{Context, Result, bail};

use crate::{
    ports::free_port, programs::find_program, supervisor::SupervisedServer, wait::wait_until,
};

const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// A running Prometheus.
#[derive(Debug)]
pub struct Prometheus {
    server: SupervisedServer,
    port: u16,
}

impl Prometheus {
    /// Starts Prometheus with this configuration, and copies the rules file into the same
    /// directory.
    ///
    /// # Errors
    /// Returns an error if Prometheus is not installed or rejects the configuration.
    pub fn start(configuration: &str, rules: &Path) -> Result<Self> {
        let program = find_program("prometheus")?.display().to_string();
        let dir = tempfile::Builder::new().prefix("kvstore-prometheus-").tempdir()?.keep();
        let (file, log, port) = (dir.join("prometheus.yml"), dir.join("log"), free_port()?);
        fs::write(&file, configuration)?;
        fs::copy(rules, dir.join(rules.file_name().context("the rules path has no file name")?))?;
        let command = [
            program,
            format!("--config.file={}", file.display()),
            format!("--storage.tsdb.path={}", dir.join("data").display()),
            format!("--web.listen-address=127.0.0.1:{port}"),
        ];
        let prometheus =
            Self { server: SupervisedServer::start(&command, "TERM", &dir, &log)?, port };
        let mut up = false;
        wait_until("Prometheus to become ready", STARTUP_TIMEOUT, || {
            up = prometheus.get("/-/ready").is_ok_and(|response| response.contains("Ready"));
            Ok(up || prometheus.server.has_exited())
        })?;
        if !up {
            bail!(
                "Prometheus failed to start: {}",
                fs::read_to_string(log).unwrap_or_default().trim()
            );
        }
        Ok(prometheus)
    }

    /// Sends a GET request and returns the response body.
    ///
    /// # Errors
    /// Returns an error if Prometheus does not respond.
    pub fn get(&self, path: &str) -> Result<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port))?;
        stream.set_read_timeout(Some(STARTUP_TIMEOUT))?;
        // Use HTTP/1.0, so that the response is not chunked.
        write!(stream, "GET {path} HTTP/1.0\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response.split_once("\r\n\r\n").context("the response has no body")?.1.to_owned())
    }

    /// Runs a PromQL query and returns the JSON response.
    ///
    /// # Errors
    /// Returns an error if Prometheus does not respond.
    pub fn query(&self, query: &str) -> Result<String> {
        let escaped: String = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
        self.get(&format!("/api/v1/query?query={escaped}"))
    }
}
