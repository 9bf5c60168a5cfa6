//! Runs the Node.js application in `application/`, and reads what it has recorded.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use kvstore_testkit::{ChildProcess, Signal, installed_packages};

use super::deployment::SoakDeployment;
use super::timeline::Request;
use crate::setup::TortureSetup;
use crate::summary::print_line;

/// The time limit for loading the data, and for checking it.
const PHASE_TIMEOUT: Duration = Duration::from_secs(900);

pub(super) struct Application {
    pub(super) process: ChildProcess,
    dir: PathBuf,
}

impl Application {
    /// Returns once the data is loaded and the requests have begun.
    pub(super) async fn start(
        setup: &TortureSetup,
        deployment: &SoakDeployment,
        data_mib: u64,
    ) -> anyhow::Result<Self> {
        let rest_token = deployment.create_token("content", &["document:", "upload:"]).await?;
        let redis_token = deployment.create_token("site", &["db1:"]).await?;
        let packages = [installed_packages("queues-node")?, installed_packages("redis-node")?];
        let mut node = Command::new("node");
        node.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/application/main.mjs"))
            .current_dir(&setup.scratch)
            .env("NODE_PATH", std::env::join_paths(packages.map(|dir| dir.join("node_modules")))?)
            .env("NODE_EXTRA_CA_CERTS", deployment.ca.file())
            .env("KVSTORE_URL", format!("https://{}", deployment.http_front))
            .env("KVSTORE_TOKEN", rest_token)
            .env("REDIS_URL", format!("rediss://:{redis_token}@{}/1", deployment.redis_front))
            .env("DATA_MIB", data_mib.to_string());
        let log = setup.scratch.join("application.log");
        let process = ChildProcess::start("the application", node, Some(&log))?;
        let mut application = Self { process, dir: setup.scratch.clone() };
        application.wait_for("the load has started").await?;
        Ok(application)
    }

    /// Ends the load, and returns the violations that the application has found.
    pub(super) async fn finish(&mut self) -> anyhow::Result<Vec<String>> {
        self.process.signal(Signal::TERM)?;
        self.wait_for("the checks are complete").await?;
        self.process.wait().await?;
        let log = self.process.log()?;
        log.lines()
            .filter(|line| line.starts_with("checked: ") || line.contains(" failed: "))
            .for_each(print_line);
        Ok(log
            .lines()
            .filter_map(|line| line.strip_prefix("violation: "))
            .map(Into::into)
            .collect())
    }

    pub(super) fn requests(&self) -> anyhow::Result<Vec<Request>> {
        let parse = |line: &str| match line.split('\t').collect::<Vec<_>>()[..] {
            [time, kind, millis, result] => Ok(Request {
                time: time.parse()?,
                kind: kind.to_owned(),
                millis: millis.parse()?,
                has_failed: result != "ok",
            }),
            _ => anyhow::bail!("malformed request record: {line}"),
        };
        std::fs::read_to_string(self.dir.join("requests.tsv"))?.lines().map(parse).collect()
    }

    async fn wait_for(&mut self, text: &str) -> anyhow::Result<()> {
        let started = Instant::now();
        loop {
            let running = self.process.check_running();
            if self.process.log()?.contains(text) {
                return Ok(());
            }
            running?;
            anyhow::ensure!(
                started.elapsed() < PHASE_TIMEOUT,
                "the application never printed {text:?}"
            );
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}
