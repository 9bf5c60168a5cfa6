//! Runs a script with PostgreSQL's pgbench, using prepared statements, and parses its throughput
//! (tps) and transaction log.

use std::{path::PathBuf, process::Command as Tool, time::Duration};

use anyhow::{Context, Result, ensure};
use hdrhistogram::Histogram;
use tokio::process::Command;

use super::LoadSample;
use crate::{
    tools::run_tool,
    workload::{HOT_KEY, VALUE_BYTES},
};

/// The number of pgbench threads. On two cores, one thread can become the bottleneck, and more than
/// two do not help.
const THREADS: &str = "2";
/// The sampling rate of the transaction log. Logging every transaction would slow pgbench down.
const LOG_SAMPLING_RATE: &str = "0.1";
/// The number of transactions per client in a smoke test.
const SMOKE_TEST_TRANSACTIONS: &str = "10";
/// Extra time that the timeout allows for pgbench to connect and to finish.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(60);

/// A pgbench script and its database.
#[derive(Debug, Clone)]
pub(crate) struct Pgbench {
    pub(crate) program: PathBuf,
    pub(crate) port: u16,
    pub(crate) database: String,
    pub(crate) script: &'static str,
    /// The number of keys to choose from.
    pub(crate) keys: u64,
    /// The parent of the temporary directory for pgbench's logs.
    pub(crate) work_dir: PathBuf,
}

impl Pgbench {
    /// Runs the script for `time`, rounded up to whole seconds. pgbench cannot run for less than
    /// one second, so a smoke test runs a fixed number of transactions instead.
    pub(crate) async fn run(&self, connections: usize, time: Duration) -> Result<LoadSample> {
        let dir = tempfile::Builder::new().prefix("pgbench-").tempdir_in(&self.work_dir)?;
        let script = dir.path().join("script.sql");
        std::fs::write(&script, self.script)?;
        let mut tool = Tool::new(&self.program);
        tool.args([
            "-h",
            "127.0.0.1",
            "-U",
            "postgres",
            "-n",
            "-M",
            "prepared",
            "-j",
            THREADS,
            "-l",
            "--sampling-rate",
            LOG_SAMPLING_RATE,
        ]);
        tool.args(["-p", &self.port.to_string(), "-c", &connections.to_string()]);
        if time < Duration::from_secs(1) {
            tool.args(["-t", SMOKE_TEST_TRANSACTIONS]);
        } else {
            tool.args(["-T", &time.as_secs_f64().ceil().to_string()]);
        }
        tool.args(["-D", &format!("keys={}", self.keys), "-D", &format!("hot={HOT_KEY}")]);
        tool.args(["-D", &format!("value={}", crate::workload::value(0, VALUE_BYTES))]);
        tool.arg("--log-prefix")
            .arg(dir.path().join("log"))
            .arg("-f")
            .arg(&script)
            .arg(&self.database);
        let text = run_tool("pgbench", Command::from(tool), time + TIMEOUT_MARGIN).await?;
        let mut latencies = Histogram::new_with_bounds(1, 60_000_000, 3)?;
        for file in std::fs::read_dir(dir.path())? {
            let path = file?.path();
            if path != script {
                read_log(&std::fs::read_to_string(path)?, &mut latencies)?;
            }
        }
        sample(&text, &latencies)
    }
}

/// Records the latencies from a transaction log, where they are the third field of each line.
fn read_log(text: &str, latencies: &mut Histogram<u64>) -> Result<()> {
    for line in text.lines() {
        let latency = line.split(' ').nth(2).and_then(|cell| cell.parse::<u64>().ok());
        latencies
            .saturating_record(latency.with_context(|| format!("pgbench logged {line:?}"))?.max(1));
    }
    Ok(())
}

fn sample(text: &str, latencies: &Histogram<u64>) -> Result<LoadSample> {
    let after = |label: &str| -> Result<&str> {
        let rest = text.lines().find_map(|line| line.trim().strip_prefix(label));
        // With `-t`, the count has the format "done/planned".
        rest.and_then(|rest| rest.split([' ', '/']).find(|word| !word.is_empty()))
            .with_context(|| format!("no {label:?} in: {}", text.trim()))
    };
    let requests = after("number of transactions actually processed:")?.parse()?;
    let failed: u64 = after("number of failed transactions:")?.parse()?;
    let per_second = after("tps =")?.parse()?;
    ensure!(failed == 0 && requests > 0, "pgbench transactions failed: {}", text.trim());
    let percentile = |quantile: f64| latencies.value_at_quantile(quantile) as f64;
    Ok(LoadSample {
        requests,
        per_second,
        p50_us: percentile(0.5),
        p99_us: percentile(0.99),
        p90_us: Some(percentile(0.9)),
        p999_us: None,
        usage: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID_OUTPUT: &str = "number of clients: 64\n\
     number of transactions actually processed: 41\n\
     number of failed transactions: 0 (0.000%)\n\
     latency average = 4.1 ms\n\
     initial connection time = 80.1 ms\n\
     tps = 15012.5 (without initial connection time)\n";

    #[test]
    fn output_and_log_are_parsed_into_a_sample() {
        let mut latencies = Histogram::new_with_bounds(1, 60_000_000, 3).unwrap();
        read_log("0 1 4100 0 1700000000 5\n1 1 4102 0 1700000000 9\n", &mut latencies).unwrap();
        let sample = sample(VALID_OUTPUT, &latencies).unwrap();
        assert_eq!((sample.requests, sample.per_second), (41, 15012.5));
        assert!((4_090.0..4_110.0).contains(&sample.p50_us), "{}", sample.p50_us);
        let counted = VALID_OUTPUT.replace("processed: 41", "processed: 41/41");
        assert_eq!(super::sample(&counted, &latencies).unwrap().requests, 41);
    }

    #[test]
    fn failed_transactions_and_corrupt_logs_are_errors() {
        let mut latencies = Histogram::new_with_bounds(1, 60_000_000, 3).unwrap();
        assert!(
            sample(&VALID_OUTPUT.replace("transactions: 0", "transactions: 3"), &latencies)
                .is_err()
        );
        assert!(sample("", &latencies).is_err());
        assert!(read_log("0 1\n", &mut latencies).is_err());
    }
}
