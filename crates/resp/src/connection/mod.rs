//! Everything that needs a client's socket: receiving commands, dividing them into runs, and
//! sending replies and messages.

pub(crate) mod actions;
mod admission;
pub(crate) mod blocking;
mod closing;
mod dispatch;
mod execute;
mod fast_gets;
mod fast_puts;
mod get_batch;
mod input;
mod iteration;
mod last_reply;
mod main_loop;
mod messages;
pub(crate) mod monitor_lines;
pub(crate) mod multi;
pub(crate) mod pipeline;
mod preview;
mod protocol_errors;
mod replies;
pub(crate) mod request;
pub(crate) mod runs;
pub(crate) mod serve;
pub(crate) mod slow_runs;
pub(crate) mod socket;
pub(crate) mod state;
pub(crate) mod subscriber;
mod tracking;
mod unsubscribe;
mod waiting;
mod watch;
