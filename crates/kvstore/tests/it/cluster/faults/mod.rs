//! Tests real cluster nodes under network latency, slow disks, clock skew, rolled-back disks and
//! membership changes.

#![expect(clippy::indexing_slicing, reason = "tests index only the nodes that they have started")]

mod applications;
mod backlogs;
mod clocks;
mod closed_connections;
mod disks;
mod divergence;
mod figures;
mod harness;
mod members;
mod one_redis;
mod outages;
mod snapshots;
mod starvation;
mod timing;
