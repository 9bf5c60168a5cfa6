//! `Prometheus`: scrapes servers of the tests, and evaluates alerts.

use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    path::Path,
    time::Duration,
};

use anyhow::{Context, Result, bail};

use crate::{
    supervisor::SupervisedServer,
    wait::{free_port, wait_until},
};

const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
const PROGRAM: &str = "/usr/bin/prometheus";

/// A running Prometheus.
#[derive(Debug)]
pub struct Prometheus {
    server: SupervisedServer,
    port: u16,
}

impl Prometheus {
    /// Starts one with this configuration, and these rules beside it.
    ///
    /// # Errors
    /// Prometheus is not installed, or refuses the configuration.
    pub fn start(configuration: &str, rules: &Path) -> Result<Self> {
        if !Path::new(PROGRAM).exists() {
            bail!("Prometheus is missing: scripts/install-deps.sh test installs it");
        }
        let dir = tempfile::Builder::new().prefix("kvstore-prometheus-").tempdir()?.keep();
        let (file, log, port) = (dir.join("prometheus.yml"), dir.join("log"), free_port()?);
        fs::write(&file, configuration)?;
        fs::copy(rules, dir.join(rules.file_name().context("the name of the rules")?))?;
        let command = [
            PROGRAM.to_owned(),
            format!("--config.file={}", file.display()),
            format!("--storage.tsdb.path={}", dir.join("data").display()),
            format!("--web.listen-address=127.0.0.1:{port}"),
        ];
        let prometheus =
            Self { server: SupervisedServer::start(&command, "TERM", &dir, &log)?, port };
        let mut up = false;
        wait_until("an answer of Prometheus", STARTUP_TIMEOUT, || {
            up = prometheus.get("/-/ready").is_ok_and(|response| response.contains("Ready"));
            Ok(up || prometheus.server.has_exited())
        })?;
        if !up {
            bail!(
                "Prometheus does not start: {}",
                fs::read_to_string(log).unwrap_or_default().trim()
            );
        }
        Ok(prometheus)
    }

    /// The body of an answer.
    ///
    /// # Errors
    /// It does not answer.
    pub fn get(&self, path: &str) -> Result<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port))?;
        stream.set_read_timeout(Some(STARTUP_TIMEOUT))?;
        // Of this version, so that the body comes in one piece.
        write!(stream, "GET {path} HTTP/1.0\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response.split_once("\r\n\r\n").context("an answer without a body")?.1.to_owned())
    }

    /// What it answers to a query in PromQL, as JSON.
    ///
    /// # Errors
    /// It does not answer.
    pub fn query(&self, query: &str) -> Result<String> {
        let escaped: String = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
        self.get(&format!("/api/v1/query?query={escaped}"))
    }
}
