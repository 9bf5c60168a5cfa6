//! Real cluster nodes under network latency, slow disks, wrong clocks, restored disks and membership changes.

#![expect(clippy::indexing_slicing, reason = "a test names the nodes that it has started")]

mod clocks;
mod disks;
mod divergence;
mod figures;
mod harness;
mod members;
mod timing;
