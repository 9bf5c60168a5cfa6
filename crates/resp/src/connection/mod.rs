//! Everything that needs a client's socket: receiving commands, dividing them into runs, and
//! sending replies and messages.
//!
//! Each *iteration* of the main loop parses the commands that have arrived (`main_loop.rs`). It
//! divides them into *runs*, which are consecutive commands that are admitted and executed together
//! (`runs.rs`). `pipeline.rs` passes each run to the executor, and `replies.rs` buffers the results,
//! which the end of the iteration sends.
//!
//! A `RespConnection` consists of these types, and only their own methods change their state:
//!
//! | Type | State |
//! |---|---|
//! | `RespSocket` | The socket and its buffers |
//! | `ConnectedClient` | The client's settings and token |
//! | `MultiState` | The open `MULTI` block and the watched keys |
//! | `Subscriber` | The subscriptions, and the replies that wait for their messages |
//! | `Monitor` | The lines of `MONITOR` |
//! | `CacheTracking` | The registration for client-side caching |
//! | `Closing` | Whether and when the connection closes |

mod actions;
mod blocking;
mod client;
mod closing;
mod fast_gets;
mod fast_puts;
mod input;
mod main_loop;
pub(crate) mod monitor;
mod multi;
mod pipeline;
mod replies;
pub(crate) mod request;
mod runs;
#[cfg(test)]
mod serial_order_tests;
mod serve;
pub(crate) mod slow_runs;
mod socket;
mod subscriber;
mod tracking;
