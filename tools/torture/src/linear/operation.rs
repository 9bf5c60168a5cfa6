//! Defines one entry of a history: a request on a single key, with its invocation time, response
//! time and outcome.

use std::fmt;

/// A request. Every put has a unique value, so a read identifies the put that wrote it. `ttl` is in
/// nanoseconds. The entry may expire at any time after the TTL has elapsed, but not before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RegisterCall {
    Get,
    Put {
        value: u64,
        condition: Option<RegisterCondition>,
        ttl: Option<u64>,
    },
    Delete {
        condition: Option<RegisterCondition>,
    },
    /// A batch item that only checks a condition.
    Check {
        condition: RegisterCondition,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum RegisterCondition {
    Absent,
    Present,
    Revision(u64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OperationOutcome {
    /// There was no response, or the response reported an unknown outcome. The request may take
    /// effect at any later time, or never.
    Unknown,
    /// The request had no effect and never will.
    NotApplied,
    /// A read returned this entry.
    Found { value: u64, version: u64, revision: u64 },
    /// A read or a delete did not find the key.
    NotFound,
    /// A put was applied.
    Stored { version: u64, revision: u64 },
    /// A delete was applied.
    Deleted,
    /// The condition of a check was satisfied.
    CheckPassed,
    /// The precondition failed. `current` is the key's revision, or `None` if the key did not
    /// exist.
    PreconditionFailed { current: Option<u64> },
}

/// A request and its response. Times are in nanoseconds on a single monotonic clock.
#[derive(Debug, Clone)]
pub(crate) struct RegisterOperation {
    pub(crate) client: u32,
    pub(crate) key: String,
    pub(crate) call: RegisterCall,
    pub(crate) outcome: OperationOutcome,
    pub(crate) invoked: u64,
    /// The response time. It is meaningless if the outcome is unknown.
    pub(crate) returned: u64,
}

impl RegisterOperation {
    /// Returns the response time, or `None` if the outcome is unknown.
    pub(crate) fn response_time(&self) -> Option<u64> {
        (self.outcome != OperationOutcome::Unknown).then_some(self.returned)
    }
}

impl fmt::Display for RegisterOperation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{} .. ", Millis(self.invoked))?;
        match self.response_time() {
            Some(response_time) => write!(f, "{}]", Millis(response_time))?,
            None => f.write_str("        ?]")?,
        }
        write!(f, " client {:>2}: {} -> {}", self.client, self.call, self.outcome)
    }
}

struct Millis(u64);

impl fmt::Display for Millis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>5}.{:03}", self.0 / 1_000_000, self.0 / 1_000 % 1_000)
    }
}

impl fmt::Display for RegisterCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let condition = match self {
            RegisterCall::Get => return f.write_str("get"),
            RegisterCall::Put { value, condition, ttl } => {
                write!(f, "put value {value}")?;
                if let Some(ttl) = ttl {
                    write!(f, " for {} ms", ttl / 1_000_000)?;
                }
                condition
            }
            RegisterCall::Delete { condition } => {
                f.write_str("delete")?;
                condition
            }
            RegisterCall::Check { condition } => {
                f.write_str("check")?;
                &Some(*condition)
            }
        };
        match condition {
            None => Ok(()),
            Some(RegisterCondition::Absent) => f.write_str(" if absent"),
            Some(RegisterCondition::Present) => f.write_str(" if present"),
            Some(RegisterCondition::Revision(revision)) => write!(f, " if revision {revision}"),
        }
    }
}

impl fmt::Display for OperationOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OperationOutcome::Unknown => f.write_str("unknown"),
            OperationOutcome::NotApplied => f.write_str("not applied"),
            OperationOutcome::Found { value, version, revision } => {
                write!(f, "value {value}, version {version}, revision {revision}")
            }
            OperationOutcome::NotFound => f.write_str("absent"),
            OperationOutcome::Stored { version, revision } => {
                write!(f, "stored as version {version}, revision {revision}")
            }
            OperationOutcome::Deleted => f.write_str("deleted"),
            OperationOutcome::CheckPassed => f.write_str("check passed"),
            OperationOutcome::PreconditionFailed { current: Some(revision) } => {
                write!(f, "precondition failed: the revision is {revision}")
            }
            OperationOutcome::PreconditionFailed { current: None } => {
                f.write_str("precondition failed: the key does not exist")
            }
        }
    }
}
