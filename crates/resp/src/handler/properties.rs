//! The properties that a row of the command table can declare. Outside its handler, a command is
//! known only by these properties and never by its name.

use std::time::Duration;

use bytes::Bytes;
use kvstore_service::ReadRequirement;
use kvstore_structures::MemberUse;
use kvstore_types::{CollectionKind, Edit, Expiry, Ttl};

use super::subcommands::Subcommands;
use crate::node::channels::SubscriptionKind;

/// Determines how a command is executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommandKind {
    /// Accesses no keys and may be called from a script.
    Plain,
    /// Concerns the connection or the server.
    Session,
    /// `GET`, which has a dedicated fast path.
    Get,
    /// Reads its keys.
    Read,
    /// Writes its keys.
    Write,
    /// Writes its keys, possibly in another database.
    CrossDb,
    /// Waits for elements, unless it is part of a transaction. The handler makes one attempt.
    Blocking,
    /// May list keys.
    Listing,
    /// `FLUSHDB` and `FLUSHALL`.
    Flush,
    /// Compiles or runs a script.
    Script,
    /// Changes how the connection processes commands. The connection handles it instead of a
    /// handler.
    Mode,
}

/// Specifies which arguments of a command are keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyPositions {
    None,
    First,
    /// The argument after a subcommand.
    Second,
    /// The first argument, and the destination of the last `STORE` among the options of `SORT`.
    FirstAndSortStore,
    FirstTwo,
    /// A source, and the destination after the last `STORE` or `STOREDIST` if there is one.
    GeoRadius,
    All,
    /// Alternating keys and values.
    Pairs,
    /// The second argument is the number of keys that follow it.
    Counted,
    /// The first argument is the number of keys that follow it.
    CountedFirst,
    /// All arguments except the timeout at the end.
    AllButLast,
    /// The first half of the arguments after `STREAMS`.
    Streams,
    /// The same, for a command that reads as a member of a consumer group.
    GroupStreams,
    /// All arguments after an operator.
    AllButFirst,
    /// A destination, followed by the number of further keys.
    FirstAndCounted,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommandFlag {
    /// Works on a hash, whose edits are atomic without a savepoint. With one, each command would have
    /// to copy a parsed document.
    Hash,
    /// Counts toward the keyspace hits and misses of `INFO`.
    Lookup,
    /// Removes a range of elements, in batches if it is large.
    RemovesRange,
    /// Adds no key or element, so it is accepted on a full disk.
    OnlyRemoves,
    /// Deletes its keys, without reading them if there are many.
    Deletes,
    /// Flushes all databases.
    AllDatabases,
    /// Selects the database that its argument names.
    Selects,
    /// Runs without a token.
    NoAuth,
    /// Is exempt from rate limits and from token lookup failures. If it were rejected, the
    /// following commands would run outside their transaction or in the wrong database.
    Unmetered,
    /// Can have a password in any argument.
    Secret,
    /// Takes a protocol version as its first argument.
    Handshake,
    /// Publishes to the channel in its first argument, and counts its subscribers.
    Publishes,
    /// Depends on the state or the settings of the client's node.
    NodeLocal,
    /// Does not use up the effect of `CLIENT CACHING`.
    KeepsCaching,
    /// Reports on the server, and must work during an overload.
    Status,
    /// Calls the function that its first argument names.
    CallsFunction,
}

/// The connection's action for a command, instead of or in addition to calling its handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConnectionAction {
    Multi,
    Exec,
    Discard,
    Watch,
    Unwatch,
    Subscribe(SubscriptionKind),
    Unsubscribe(SubscriptionKind),
    Ping,
    Monitor,
    Reset,
    Quit,
}

/// A property that depends on the arguments.
type FromArguments<T> = fn(&[Bytes]) -> T;
/// A property that also depends on the store clock, in milliseconds.
type FromTime<T> = fn(&[Bytes], i64) -> T;
/// Receives the name, value and TTL of a put. Returns `None` if the name is invalid.
pub(crate) type PutSink<'a> = dyn FnMut(&Bytes, &Bytes, Option<Ttl>) -> Option<()> + 'a;
type PlainPuts = fn(&[Bytes], i64, &mut PutSink<'_>) -> Option<()>;
/// The kind of collection that a command waits for, and its timeout.
pub(crate) type BlockingWait = (CollectionKind, Option<Duration>);

/// The properties that only a few commands have.
#[derive(Debug)]
pub(crate) struct CommandOptions {
    pub(crate) action: Option<ConnectionAction>,
    pub(crate) subcommands: Option<&'static Subcommands>,
    /// Computes how much of an entry must be read before the command runs: nothing, its header or
    /// its value. The result replaces the fixed requirement in the command's row.
    pub(crate) needs: Option<FromArguments<ReadRequirement>>,
    /// Returns extra [steps](super::call::CommandCall::steps), which are added to those that follow
    /// from the number and the size of the arguments.
    pub(crate) steps: Option<FromArguments<usize>>,
    /// Whether a read can take as long as a listing.
    pub(crate) is_slow: Option<FromArguments<bool>>,
    /// Whether a call may wait for the other nodes on a PostgreSQL database.
    pub(crate) asks_nodes: Option<FromArguments<bool>>,
    /// Replaces the flag `OnlyRemoves`.
    pub(crate) only_removes: Option<FromArguments<bool>>,
    /// Whether a call of a write command writes nothing, so that it needs no locks.
    pub(crate) only_reads: Option<FromArguments<bool>>,
    /// Whether a call reads keys that are not among its arguments, like `SORT` with a pattern.
    pub(crate) reads_undeclared: Option<FromArguments<bool>>,
    /// Returns `None` if the call does not block, or has an error that its handler will report.
    pub(crate) waits: Option<FromArguments<Option<BlockingWait>>>,
    /// Produces the puts of a call that is valid, does not depend on stored data and replies `OK`.
    /// Returns `None` for any other call.
    pub(crate) puts: Option<PlainPuts>,
    /// Returns a [patch](crate::execution) with the same effect as the call. A patch cannot
    /// conflict, even if other nodes write its key.
    pub(crate) patch: Option<FromTime<Option<(Edit, Expiry)>>>,
    /// The index of the first argument that is usually a member of a collection, and which of that
    /// member's stored data the command needs.
    pub(crate) member: Option<(usize, MemberUse)>,
    /// If the command names a script by its digest, the command that takes the source instead.
    pub(crate) with_source: Option<&'static str>,
}

impl CommandOptions {
    pub(crate) const NONE: Self = Self {
        action: None,
        subcommands: None,
        needs: None,
        steps: None,
        is_slow: None,
        asks_nodes: None,
        only_removes: None,
        only_reads: None,
        reads_undeclared: None,
        waits: None,
        puts: None,
        patch: None,
        member: None,
        with_source: None,
    };
}
