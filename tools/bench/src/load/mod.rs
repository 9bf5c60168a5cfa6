//! The load generator. It speaks HTTP and the Redis protocol, so that one tool measures all servers.

mod dialect;
mod generator;
mod replies;
mod spec;
mod template;
#[cfg(test)]
mod tests;
mod timer;

pub(crate) use self::{
    dialect::{BASE, Dialect, KeyWorkload},
    generator::{LoadSample, RunLimit, connect, run},
    replies::WireProtocol,
    spec::LoadSpec,
    template::now_micros,
};
