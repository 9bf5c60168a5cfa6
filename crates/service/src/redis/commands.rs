//! The interface through which the HTTP API runs Redis commands. It is defined here, because the
//! crates of the two protocols do not depend on each other.

use std::{collections::BTreeMap, net::SocketAddr, ops::Range, pin::Pin, sync::Arc};

use bytes::Bytes;
use kvstore_storage::RejectionReason;
use kvstore_structures::Caller;

use crate::Session;

/// Runs Redis commands for a client that has no Redis connection.
pub trait RedisCommandRunner: Send + Sync {
    /// Returns the replies as JSON, in the format of Upstash's REST API. `session` must belong to
    /// `caller`, and it covers the first command's share of the rate limit.
    fn run<'a>(
        &'a self,
        session: &'a Session<'a>,
        caller: &'a Arc<Caller>,
        batch: RedisBatch,
    ) -> Pin<Box<dyn Future<Output = Result<Bytes, RedisFailure>> + Send + 'a>>;
}

/// The commands of one request.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct RedisBatch {
    pub mode: RedisBatchMode,
    pub bytes: Bytes,
    /// The ranges of each command's name and arguments in `bytes`.
    pub commands: Vec<Vec<Range<usize>>>,
    /// The errors of a pipeline's commands that could not be parsed, by their index in `commands`.
    pub errors: BTreeMap<usize, String>,
    /// Whether the strings in the replies are base64-encoded.
    pub uses_base64: bool,
    /// The client's address, for `MONITOR`.
    pub peer: Option<SocketAddr>,
}

/// How the commands of a batch relate to each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum RedisBatchMode {
    /// One command, whose error fails the request.
    #[default]
    Single,
    /// Independent commands that run in order.
    Pipeline,
    /// Commands that run as if they were between `MULTI` and `EXEC`.
    Transaction,
}

/// The error of a single command or of a whole transaction.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct RedisFailure {
    /// The Redis error, which starts with its code.
    pub text: String,
    /// Whether the server chose the code. A script can return any code, even after it has written.
    pub is_from_server: bool,
    pub reason: Option<RejectionReason>,
}
