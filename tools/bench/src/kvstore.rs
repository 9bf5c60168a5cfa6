//! Runs the system under test, a `kvstore serve` process with a temporary data directory, and
//! checks its responses and metrics.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::Method;
use kvstore_testkit::{ChildProcess, LaunchConfig};
use tempfile::TempDir;

use crate::{
    cgroup::Cgroup,
    http::HttpClient,
    load::{LoadTarget, ServerDialect},
    workload::{BASE, CheckedEntry, CheckedPage, batch_body, key, key_path},
};

/// The configuration of a server.
pub(crate) struct KvstoreConfig<'a> {
    /// The path of the `kvstore` binary.
    pub(crate) binary: &'a Path,
    /// The parent directory of the data directory.
    pub(crate) work_dir: &'a Path,
    pub(crate) cgroup: Option<&'a Cgroup>,
    /// Settings that differ from the defaults, as environment variables.
    pub(crate) settings: Vec<(&'static str, String)>,
}

/// A running server. Its data directory is removed when it is dropped.
pub(crate) struct Kvstore {
    pub(crate) process: ChildProcess,
    pub(crate) launch: LaunchConfig,
    pub(crate) port: u16,
    _dir: TempDir,
}

impl Kvstore {
    /// Starts a server with an empty data directory and waits for its health check.
    pub(crate) async fn start(setup: KvstoreConfig<'_>) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("kvstore-").tempdir_in(setup.work_dir)?;
        let mut launch = LaunchConfig::new(setup.binary, dir.path(), "data")?;
        launch.wrapper = setup.cgroup.map_or_else(Vec::new, |cgroup| cgroup.wrapper().into());
        launch
            .environment
            .extend(setup.settings.into_iter().map(|(name, value)| (name, value.into())));
        let mut server =
            Self { process: launch.start().await?, port: launch.port(), launch, _dir: dir };
        server.wait_for(&format!("{BASE}/health/")).await?;
        Ok(server)
    }

    /// Returns the target for load generators.
    pub(crate) fn load_target(&self) -> LoadTarget {
        LoadTarget { port: self.port, pid: self.process.pid(), dialect: ServerDialect::Kvstore }
    }

    /// Returns the total size of the files in the data directory whose names end with `extension`.
    pub(crate) fn stored_bytes(&self, extension: &str) -> u64 {
        total_file_bytes(&self.launch.data_dir, extension)
    }

    /// Starts a new process with the same data. Returns the time from the start of the process
    /// until `existing_key` can be read.
    pub(crate) async fn restart(&mut self, existing_key: u64) -> Result<Duration> {
        self.process = self.launch.start().await?;
        self.wait_for(&key_path(existing_key)).await
    }

    async fn wait_for(&mut self, path: &str) -> Result<Duration> {
        let port = self.port;
        self.process
            .wait_ready(|| async move {
                let response = async { HttpClient::connect(port).await?.get(path).await };
                response
                    .await
                    .is_ok_and(|response: crate::http::HttpResponse| response.status.is_success())
            })
            .await
    }

    pub(crate) async fn connect(&self) -> Result<HttpClient> {
        HttpClient::connect(self.port).await
    }

    /// Reads an entry, checks it, and returns its JSON.
    pub(crate) async fn check_entry(&self, number: u64, value_bytes: usize) -> Result<Bytes> {
        let response = self.connect().await?.get(&key_path(number)).await?;
        let entry: CheckedEntry = response.json()?;
        ensure!(
            entry.key == key(number) && entry.value.len() == value_bytes && entry.version >= 1,
            "unexpected entry under {}: {entry:?}",
            key(number)
        );
        Ok(response.body)
    }

    /// Sends one request of each measured operation as a smoke test and checks the responses.
    pub(crate) async fn check_operations(
        &self,
        keys: u64,
        value_bytes: usize,
        page: usize,
        batch: usize,
    ) -> Result<()> {
        let mut http = self.connect().await?;
        let body =
            Bytes::from(format!(r#"{{"value":"{}"}}"#, crate::workload::value(1, value_bytes)));
        let request = http.request(Method::PUT, &key_path(1), body)?;
        let entry: CheckedEntry = http.send(request).await?.json()?;
        ensure!(entry.key == key(1) && entry.value.len() == value_bytes, "PUT returned {entry:?}");
        self.check_entry(keys - 1, value_bytes).await?;

        let found: CheckedPage =
            http.get_json(&format!("{BASE}/kv/?start={}&limit={page}", key(0))).await?;
        ensure!(
            found.count == page && found.results.len() == page,
            "expected a page of {page} entries, but got {}",
            found.results.len()
        );
        for (number, entry) in found.results.iter().enumerate() {
            ensure!(
                entry.key == key(number as u64) && entry.value.len() == value_bytes,
                "unexpected entry in a page: {entry:?}"
            );
        }

        let body = Bytes::from(batch_body(0..batch as u64, value_bytes));
        let request = http.request(Method::POST, &format!("{BASE}/kv/batch/"), body)?;
        let entries: Vec<CheckedEntry> = http.send(request).await?.json()?;
        ensure!(
            entries.len() == batch,
            "a batch of {batch} items returned {} entries",
            entries.len()
        );
        Ok(())
    }

    /// Returns the sum of a Prometheus metric over all its labels, or `None` if it does not exist.
    pub(crate) async fn metric(&self, name: &str) -> Result<Option<f64>> {
        let response = self.connect().await?.get("/metrics").await?;
        ensure!(response.status.is_success(), "/metrics returned {}", response.status);
        Ok(metric_sum(&String::from_utf8_lossy(&response.body), name))
    }

    /// Stops the server gracefully.
    pub(crate) async fn stop(mut self) -> Result<()> {
        self.process.stop_or_kill().await
    }
}

/// Returns the total size of the files under `dir` whose names end with `extension`. Files that are
/// deleted during the scan are skipped.
fn total_file_bytes(dir: &Path, extension: &str) -> u64 {
    let Ok(entries) = std::fs::read_dir(dir) else { return 0 };
    entries
        .flatten()
        .map(|entry| match entry.metadata() {
            Ok(found) if found.is_dir() => total_file_bytes(&entry.path(), extension),
            Ok(found)
                if entry.file_name().to_str().is_some_and(|name| name.ends_with(extension)) =>
            {
                found.len()
            }
            _ => 0,
        })
        .sum()
}

/// Returns the path of the server binary. The default is `kvstore` in the same directory as this
/// program.
pub(crate) fn binary(explicit: Option<&Path>) -> Result<PathBuf> {
    let path = match explicit {
        Some(path) => path.to_path_buf(),
        None => std::env::current_exe()?.with_file_name("kvstore"),
    };
    path.canonicalize().with_context(|| {
        format!(
            "kvstore was not found at {}; build it, or specify its path with --server",
            path.display()
        )
    })
}

fn metric_sum(text: &str, name: &str) -> Option<f64> {
    let values = text.lines().filter_map(|line| {
        let rest = line.strip_prefix(name)?;
        rest.starts_with(['{', ' ']).then(|| rest.rsplit(' ').next()?.parse::<f64>().ok())?
    });
    values.fold(None, |sum, value| Some(sum.unwrap_or(0.0) + value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metric_is_matched_by_exact_name_and_summed_over_labels() {
        let text = "# HELP a_total x\n# TYPE a_total counter\na_total{l=\"x y\"} 2\n\
         a_total{l=\"z\"} 3.5\na_total_more 100\n\nb 7\n";
        assert_eq!(metric_sum(text, "a_total"), Some(5.5));
        assert_eq!(metric_sum(text, "b"), Some(7.0));
        assert_eq!(metric_sum(text, "c"), None);
    }

    #[test]
    fn only_matching_files_are_counted_recursively() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("db")).unwrap();
        std::fs::write(dir.path().join("db/000012.log"), [0; 10]).unwrap();
        std::fs::write(dir.path().join("db/000013.sst"), [0; 100]).unwrap();
        assert_eq!(total_file_bytes(dir.path(), ".log"), 10);
    }
}
