//! Load generators: a built-in one for HTTP servers and Redis, and a wrapper for pgbench.
//!
//! A closed loop measures throughput, and an open loop measures latency at a fixed rate. The
//! built-in generator shares the CPUs with the server, so it is designed to use little CPU time. It
//! runs on one thread, assembles requests from prepared parts, and parses only the status and
//! length of each response.

mod connection;
mod dialects;
mod generator;
#[cfg(test)]
mod generator_tests;
pub(crate) mod loader;
mod operation;
mod pace;
pub(crate) mod pgbench;
mod reader;
mod requests;
mod timer;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

pub(crate) use self::{
    dialects::ServerDialect,
    generator::{Latencies, LoadSpec},
    operation::{BatchResponseMode, LoadOperation},
    pace::{LoadPacing, RunDeadline},
    requests::{KeyDistribution, WorkloadSpec},
};
use crate::usage::ResourceUsage;

/// The server that a load generator sends requests to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LoadTarget {
    pub(crate) port: u16,
    /// The process whose resource usage is measured.
    pub(crate) pid: u32,
    pub(crate) dialect: ServerDialect,
}

/// The result of one run of a load generator.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct LoadSample {
    pub(crate) requests: u64,
    pub(crate) per_second: f64,
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
    /// Not every load generator reports p90, p99.9 and resource usage.
    pub(crate) p90_us: Option<f64>,
    pub(crate) p999_us: Option<f64>,
    pub(crate) usage: Option<ResourceUsage>,
}

impl LoadSample {
    /// Computes the throughput and percentiles of a run that lasted `seconds`. The latencies are in
    /// microseconds.
    pub(crate) fn from_latencies(
        latencies: &Histogram<u64>,
        seconds: f64,
        usage: ResourceUsage,
    ) -> Self {
        let percentile = |quantile: f64| latencies.value_at_quantile(quantile) as f64;
        Self {
            requests: latencies.len(),
            per_second: latencies.len() as f64 / seconds,
            p50_us: percentile(0.5),
            p99_us: percentile(0.99),
            p90_us: Some(percentile(0.9)),
            p999_us: Some(percentile(0.999)),
            usage: Some(usage),
        }
    }
}
