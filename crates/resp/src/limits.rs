//! Limits of Redis's protocol.

use std::time::Duration;

/// Databases that SELECT takes.
pub(crate) const DATABASES: u8 = 16;
/// Arguments of a command, its name included: a DEL of about as many keys as KEYS gives.
pub(crate) const ARGUMENTS_MAX: usize = 250_001;
/// The same of all other commands: an MSET of as many keys as a batch takes.
pub(crate) const OTHER_ARGUMENTS_MAX: usize = 20_001;
/// The same before a client has shown a token.
pub(crate) const ANONYMOUS_ARGUMENTS_MAX: usize = 10;
/// Bytes of such a client's command.
pub(crate) const ANONYMOUS_COMMAND_BYTES_MAX: usize = 16 << 10;
/// Bytes of an inline command.
pub(crate) const LINE_BYTES_MAX: usize = 64 << 10;
/// A connection's turn ends with the command that passes this many bytes.
pub(crate) const ITERATION_BYTES_MAX: usize = 64 << 10;
/// Commands of a turn.
pub(crate) const ITERATION_COMMANDS_MAX: usize = 1_000;
/// Keys of a run of several commands.
pub(crate) const GROUP_KEYS_MAX: usize = 1_000;
/// Bytes of one read from the socket.
pub(crate) const RECEIVE_BYTES: usize = 16 << 10;
/// Replies are sent once this many bytes have gathered; a larger value is sent without a copy.
pub(crate) const SEND_BYTES: usize = 64 << 10;
/// Time for a command that has begun to arrive.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);
/// Time in which a client must go on reading its replies.
pub(crate) const SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// The same for a client whose unsent replies do not fit into the memory budget.
pub(crate) const SEND_TIMEOUT_WITHOUT_MEMORY: Duration = Duration::from_secs(1);
/// How long a listing continues after its client has stopped sending. The client may have closed only its sending side.
pub(crate) const DISCONNECT_GRACE: Duration = Duration::from_secs(2);
/// How long the reads of a pipeline keep a thread before other clients can use it.
pub(crate) const READ_SLICE_TIME: Duration = Duration::from_millis(50);

/// Repeats of a transaction that conflicts with HTTP's writes or with other nodes.
pub(crate) const RETRIES_MAX: u32 = 32;
/// The same for commands that have an alternative: a group can be split, and the store can compute an increment or a new TTL.
pub(crate) const RETRIES_BEFORE_FALLBACK: u32 = 1;
/// Time for one attempt of a script, of EXEC, or of a group of pipelined writes.
pub(crate) const TRANSACTION_TIME_MAX: Duration = Duration::from_secs(5);
/// Time for KEYS or DBSIZE by themselves.
pub(crate) const LISTING_TIME_MAX: Duration = Duration::from_secs(60);
/// Bytes of the replies of one transaction.
pub(crate) const REPLIES_BYTES_MAX: usize = 64 << 20;

/// Keys that a page of SCAN examines, unless COUNT asks for more.
pub(crate) const SCAN_KEYS_MIN: usize = 1_000;
/// Pages of the store that one SCAN reads.
pub(crate) const SCAN_PAGES_MAX: usize = 20;
/// Cursors of SCAN that a node keeps.
pub(crate) const CURSORS_MAX: usize = 4_096;
/// Bytes of the names that KEYS returns.
pub(crate) const KEYS_BYTES_MAX: usize = 16 << 20;
/// Bytes of a pattern, and of a client's name.
pub(crate) const PATTERN_BYTES_MAX: usize = 1 << 10;

/// Bytes of a script's text.
pub(crate) const SCRIPT_BYTES_MAX: usize = 256 << 10;
/// Compiled scripts that a node keeps.
pub(crate) const SCRIPTS_MAX: usize = 1_000;
/// Their bytes.
pub(crate) const SCRIPTS_BYTES_MAX: usize = 16 << 20;
/// The heaps that a script is tried with, until it fits. All but the first come out of the memory budget.
pub(crate) const SCRIPT_HEAPS_BYTES: [usize; 3] = [2 << 20, 16 << 20, 64 << 20];
/// Levels of a table that a script returns, encodes or decodes. This is the default of `cjson` in Redis.
pub(crate) const TABLE_DEPTH_MAX: usize = 1_000;

/// Channels and patterns of a connection.
pub(crate) const SUBSCRIPTIONS_MAX: usize = 10_000;
/// A subscriber with this many bytes of unread messages is disconnected, and so is one that takes no message while half as many arrive.
pub(crate) const MAILBOX_BYTES_MAX: u64 = 32 << 20;
/// How long a subscriber's command waits for earlier messages before the subscriber is disconnected.
pub(crate) const DELIVERY_WAIT_MAX: Duration = Duration::from_secs(60);
