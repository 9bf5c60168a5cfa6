//! The record of an episode, which is a short history of two keys that nothing else uses.

use std::fmt;

use serde_json::Value;

use super::commands::{self, CommandFamily};

pub(crate) struct Episode {
    /// The prefix of the keys.
    pub(super) name: String,
    pub(super) family: &'static CommandFamily,
    /// The operations of a pipeline are adjacent and in order.
    pub(super) operations: Vec<ModelOperation>,
}

/// A call and its outcome. Times are in nanoseconds on a single monotonic clock.
pub(super) struct ModelOperation {
    pub(super) client: usize,
    pub(super) node: usize,
    pub(super) route: Route,
    pub(super) call: ModelCall,
    pub(super) outcome: CallOutcome,
    /// The operations of a pipeline share this time.
    pub(super) invoked: u64,
    pub(super) returned: u64,
}

/// Commands that take effect atomically.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum ModelCall {
    Command(String),
    Multi(Vec<String>),
    Script(Vec<String>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Route {
    Redis,
    Pipeline,
    RedisOverHttp,
    Rest,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum CallOutcome {
    /// A reply in the shape of RESP2. An error that no fault explains is a reply too.
    Reply(Value),
    /// The call had no effect and never will, according to this error.
    NotApplied(String),
    /// The call may take effect at any later time, or never.
    Unknown,
}

impl ModelCall {
    pub(super) fn commands(&self) -> &[String] {
        match self {
            Self::Command(command) => std::slice::from_ref(command),
            Self::Multi(commands) | Self::Script(commands) => commands,
        }
    }

    pub(super) fn is_read(&self) -> bool {
        self.commands().iter().all(|command| commands::is_read(command))
    }
}

impl ModelOperation {
    pub(super) const fn has_reply(&self) -> bool {
        matches!(self.outcome, CallOutcome::Reply(_))
    }

    /// Counts an error about corrupt data as a rejection, instead of a reply that must be explained.
    pub(super) fn accept_corruption(&mut self) {
        if let CallOutcome::Reply(Value::String(error)) = &self.outcome
            && error.contains("corrupt")
        {
            self.outcome = CallOutcome::NotApplied(error.clone());
        }
    }
}

impl fmt::Display for ModelOperation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [from, to] = [self.invoked, self.returned].map(|time| time as f64 / 1e6);
        let Self { client, node, route, .. } = self;
        write!(f, "[{from:9.3} .. {to:9.3}] client {client:>2}, node {node}, {route:?}: ")?;
        match &self.call {
            ModelCall::Command(command) => f.write_str(command)?,
            ModelCall::Multi(commands) => write!(f, "MULTI {{{}}}", commands.join("; "))?,
            ModelCall::Script(commands) => write!(f, "EVAL {{{}}}", commands.join("; "))?,
        }
        match &self.outcome {
            CallOutcome::Reply(reply) => write!(f, " -> {reply}"),
            CallOutcome::NotApplied(error) => write!(f, " -> not applied ({error})"),
            CallOutcome::Unknown => f.write_str(" -> unknown"),
        }
    }
}
