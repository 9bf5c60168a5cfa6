//! Everything that needs a client's socket: receiving commands, dividing them into runs, and
//! sending replies and messages.

pub(crate) mod actions;
pub(crate) mod barriers;
pub(crate) mod blocking;
pub(crate) mod fast_paths;
mod iteration;
pub(crate) mod monitor_lines;
pub(crate) mod multi;
pub(crate) mod pipeline;
mod pipeline_tracker;
mod release;
pub(crate) mod runs;
pub(crate) mod serve;
pub(crate) mod slow_runs;
pub(crate) mod socket;
pub(crate) mod state;
pub(crate) mod subscriptions;
