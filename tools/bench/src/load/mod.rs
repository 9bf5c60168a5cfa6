//! Load generators: our own for HTTP servers and Redis, and wrappers of redis-benchmark and pgbench.
//!
//! A closed loop measures throughput; an open loop measures latencies at a fixed rate. Our own generator shares the processors with
//! the server, so it is built to use little CPU time: one thread, requests from prepared parts, and responses parsed no further than
//! their status and length.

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
pub(crate) mod redis_benchmark;
mod requests;
mod timer;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

pub(crate) use self::{
    dialects::Dialect,
    generator::{Latencies, Load},
    operation::{BatchResponse, Operation},
    pace::{Pace, RunDeadline},
    requests::{KeyDistribution, WorkloadSpec},
};
use crate::usage::Usage;

/// The target of a load generator.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LoadTarget {
    pub(crate) port: u16,
    /// The process whose resource usage is measured.
    pub(crate) pid: u32,
    pub(crate) dialect: Dialect,
}

/// The result of one run of a load generator.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Sample {
    pub(crate) requests: u64,
    pub(crate) per_second: f64,
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
    /// Not every load generator reports these.
    pub(crate) p90_us: Option<f64>,
    pub(crate) p999_us: Option<f64>,
    pub(crate) usage: Option<Usage>,
}

impl Sample {
    /// Computes throughput and percentiles from the latencies (in microseconds) of a run of this length.
    pub(crate) fn from_latencies(latencies: &Histogram<u64>, seconds: f64, usage: Usage) -> Self {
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
