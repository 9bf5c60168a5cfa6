//! The load generator. It speaks HTTP and the Redis protocol, so that one tool measures all servers.

mod dialect;
mod generator;
mod probes;
mod replies;
mod spec;
mod template;
#[cfg(test)]
mod tests;
mod timer;

pub(crate) use self::{
    dialect::{BASE, Dialect, KeyWorkload},
    generator::{LoadSample, RunLimit, connect, run},
    probes::with_probes,
    replies::WireProtocol,
    spec::LoadSpec,
    template::now_micros,
};
