//! Runs redis-benchmark without pipelining, and parses the throughput and the latency percentiles
//! in its CSV output.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::process::Command;

use super::{LoadSample, LoadTarget};
use crate::{
    tools::run_tool,
    usage::{UsageMeter, children_time},
    workload::{VALUE_BYTES, key_count},
};

/// The test that redis-benchmark runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RedisBenchmarkTest {
    /// GET of one key.
    HotGet,
    /// GET of random keys.
    RandomGet,
    /// SET of random keys.
    Set,
}

/// Runs redis-benchmark against a Redis server. The tool requires a request count instead of a
/// duration, so the count is estimated from the previous rate.
#[derive(Debug, Clone)]
pub(crate) struct RedisBenchmark {
    server: LoadTarget,
    test: RedisBenchmarkTest,
    rate: Option<f64>,
}

impl RedisBenchmark {
    pub(crate) const fn new(server: LoadTarget, test: RedisBenchmarkTest) -> Self {
        Self { server, test, rate: None }
    }

    /// Runs the test for about `time`. The first call starts with a short run to estimate the rate.
    pub(crate) async fn run(&mut self, connections: usize, time: Duration) -> Result<LoadSample> {
        let rate = match self.rate {
            Some(rate) => rate,
            None => {
                self.run_requests(connections, 2_000.max(connections as u64 * 20)).await?.per_second
            }
        };
        let requests = (rate * time.as_secs_f64()).max(1_000.0) as u64;
        let sample = self.run_requests(connections, requests).await?;
        self.rate = Some(sample.per_second);
        Ok(sample)
    }

    async fn run_requests(&self, connections: usize, requests: u64) -> Result<LoadSample> {
        let mut command = Command::new("redis-benchmark");
        command.args(["-h", "127.0.0.1", "--csv", "-P", "1"]);
        command.arg("-p").arg(self.server.port.to_string()).arg("-d").arg(VALUE_BYTES.to_string());
        command.arg("-c").arg(connections.to_string()).arg("-n").arg(requests.to_string());
        let name = match self.test {
            RedisBenchmarkTest::Set => "set",
            RedisBenchmarkTest::HotGet | RedisBenchmarkTest::RandomGet => "get",
        };
        command.args(["-t", name]);
        if self.test != RedisBenchmarkTest::HotGet {
            command.arg("-r").arg(key_count().to_string());
        }
        let (meter, before) = (UsageMeter::start(self.server.pid)?, children_time()?);
        let text = run_tool("redis-benchmark", command, Duration::from_secs(120)).await?;
        let usage = meter.stop(children_time()?.saturating_sub(before))?;
        Ok(LoadSample { usage: Some(usage), ..parse(&text, name, requests)? })
    }
}

/// Parses the CSV row of a test. Columns are located by name.
fn parse(text: &str, test: &str, requests: u64) -> Result<LoadSample> {
    let mut rows =
        text.lines().map(cells).skip_while(|row| row.first().is_none_or(|cell| *cell != "test"));
    let names = rows.next().with_context(|| format!("no header in: {}", text.trim()))?;
    let row = rows
        .find(|row| row.first().is_some_and(|cell| cell.eq_ignore_ascii_case(test)))
        .with_context(|| format!("no row for {test} in: {}", text.trim()))?;
    let column = |name: &str| -> Result<f64> {
        let cell = names.iter().position(|found| *found == name).and_then(|at| row.get(at));
        cell.and_then(|cell| cell.parse().ok())
            .with_context(|| format!("no {name} in: {}", text.trim()))
    };
    let per_second = column("rps")?;
    ensure!(per_second > 0.0, "no requests completed: {}", text.trim());
    let (p50_us, p99_us) = (column("p50_latency_ms")? * 1e3, column("p99_latency_ms")? * 1e3);
    Ok(LoadSample {
        requests,
        per_second,
        p50_us,
        p99_us,
        p90_us: None,
        p999_us: None,
        usage: None,
    })
}

fn cells(line: &str) -> Vec<&str> {
    line.split(',').map(|cell| cell.trim().trim_matches('"')).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID_OUTPUT: &str = "\"test\",\"rps\",\"avg_latency_ms\",\"min_latency_ms\",\"p50_latency_ms\",\"p95_latency_ms\",\"p99_latency_ms\",\"max_latency_ms\"\n\
        \"SET\",\"12345.50\",\"4.1\",\"0.5\",\"4.0\",\"5.0\",\"7.5\",\"9.0\"\n";

    #[test]
    fn row_is_parsed_into_rate_and_percentiles() {
        let sample = parse(VALID_OUTPUT, "set", 10).unwrap();
        assert_eq!(
            (sample.requests, sample.per_second, sample.p50_us, sample.p99_us),
            (10, 12345.5, 4000.0, 7500.0)
        );
    }

    #[test]
    fn warnings_before_the_csv_are_ignored() {
        let text = format!("WARNING: could not fetch server CONFIG\n{VALID_OUTPUT}");
        assert_eq!(parse(&text, "set", 10).unwrap().per_second, 12345.5);
    }

    #[test]
    fn missing_row_or_column_is_an_error() {
        assert!(parse(VALID_OUTPUT, "get", 10).is_err());
        assert!(
            parse(&VALID_OUTPUT.replace("p99_latency_ms", "p98_latency_ms"), "set", 10).is_err()
        );
        assert!(parse(&VALID_OUTPUT.replace("12345.50", "0.00"), "set", 10).is_err());
        assert!(parse("", "set", 10).is_err());
    }
}
