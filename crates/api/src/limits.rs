//! HTTP limits and timeouts for headers, bodies and connections.
//!
//! The *memory budget* limits the total memory of in-flight requests. A request is *charged* by
//! reserving bytes from that budget, and it gets 503 if the budget is exhausted.

/// The maximum number of copies of a request body that exist at once. A body is charged to the
/// memory budget at this multiple of its size.
pub(crate) const BODY_COPIES: u64 = 2;
/// The resident memory of an idle connection, which was measured with thousands of them.
pub(crate) const CONNECTION_BYTES: u64 = 18 << 10;
/// The additional memory of a connection while the hyper library serves it.
pub(crate) const HYPER_CONNECTION_BYTES: u64 = 22 << 10;
/// The timeout for receiving the request headers, which is also the idle timeout.
///
/// It must be longer than the idle timeout of a proxy, or the proxy could send a write on a
/// connection that the server is closing. nginx and AWS load balancers use 60 s. Idle connections
/// are evicted earlier if the connection limit is reached.
pub(crate) const HEADER_TIMEOUT_MS_DEFAULT: u64 = 90_000;
/// The time within which the next `BODY_PROGRESS_BYTES` of a request body must arrive.
pub(crate) const BODY_IDLE_TIMEOUT_MS_DEFAULT: u64 = 15_000;
/// The number of body bytes that must arrive within the body idle timeout, unless fewer remain.
/// This sets the minimum upload rate.
pub(crate) const BODY_PROGRESS_BYTES: usize = 16 << 10;
/// The timeout for receiving an entire request body.
pub(crate) const BODY_TIMEOUT_MS_DEFAULT: u64 = 120_000;
/// How long sending a response may stall.
pub(crate) const SEND_TIMEOUT_MS_DEFAULT: u64 = 30_000;
/// The maximum size of the request line and headers.
pub(crate) const HEADER_BYTES_MAX: usize = 32 << 10;
/// The default backup transfer rate in MiB per second. It is low enough not to slow down writes.
pub(crate) const BACKUP_RATE_MB_DEFAULT: u64 = 64;
/// The highest backup transfer rate that a client can request, in MiB per second.
pub(crate) const BACKUP_RATE_MB_MAX: u64 = 1_000_000;
/// The maximum number of errors listed in a problem document. Further errors are only counted.
pub(crate) const PROBLEM_ERRORS_MAX: usize = 100;

/// The maximum number of Redis commands in one request.
pub(crate) const REDIS_COMMANDS_MAX: usize = 10_000;
/// The maximum total number of command names and arguments in one request.
pub(crate) const REDIS_ARGUMENTS_MAX: usize = 250_000;
/// The memory that each Redis command name or argument needs in addition to its own bytes.
pub(crate) const REDIS_ARGUMENT_BYTES: usize = 32;

/// The maximum number of requests that one `POST /calls/` carries.
pub(crate) const CALLS_MAX: usize = 128;
/// The maximum body size of `POST /calls/`, unless the limit for all bodies is lower. Each call also
/// has the usual limit for its own body.
pub(crate) const CALLS_BODY_BYTES_MAX: usize = 4 << 20;
/// The maximum number of calls, in all lists, that are being parsed or have not begun yet.
pub(crate) const STARTING_CALLS_MAX: usize = 4 * CALLS_MAX;
/// The length of the shortest call in a list, which is `{"method":"GET","path":"/"}`.
pub(crate) const CALL_TEXT_BYTES_MIN: usize = 27;
/// The memory that a list holds for each call until it responds. The parsed request or its response
/// takes about 1.7 KiB of resident memory, and the rest covers the copy in the list's response.
pub(crate) const CALL_MEMORY_BYTES: u64 = 3 << 10;
/// The size of a typical response to a call, including an error. A larger one reserves more.
pub(crate) const CALL_RESPONSE_BYTES: u64 = 512;
/// The memory of one header of a call, apart from its text.
pub(crate) const CALL_HEADER_BYTES: u64 = 128;
/// The additional memory of a call while it runs, for its future, its task and its entry in the
/// store's queue. While syncs are stalled, the resident memory grows by 14 KiB for each put, and by
/// 19 KiB for each Redis command.
pub(crate) const RUNNING_CALL_BYTES: u64 = 16 << 10;

/// The default number of elements in one page of a collection.
pub(crate) const ELEMENTS_DEFAULT: usize = 100;
/// The default number of changes in one response.
pub(crate) const CHANGES_DEFAULT: usize = 1_000;
/// How long a request may wait for changes. This is below one minute because proxies close
/// connections that are idle for that long.
pub(crate) const CHANGES_WAIT_SECONDS_MAX: u64 = 50;
/// How long an event stream client may go without reading. The limit is short because a stalled
/// client holds memory that other requests need, and the client can resume the stream.
pub(crate) const EVENTS_UNREAD_SECONDS_MAX: u64 = 5;
/// How long an event stream waits for changes before it sends an empty page as a heartbeat.
pub(crate) const EVENTS_IDLE_SECONDS_MAX: u64 = 10;
/// The maximum size of the line of JSON that precedes an [attachment](crate::request::attachment).
/// The line can contain the longest Redis name with every byte escaped.
pub(crate) const ATTACHMENT_JSON_BYTES_MAX: usize = 7 * kvstore_types::limits::REDIS_NAME_BYTES_MAX;
/// The log rate for rejected requests. For each pair of status and reason code, the server logs up
/// to `REJECTION_LOG_BURST` requests at once, and then one request per interval of this length.
pub(crate) const REJECTION_LOG_INTERVAL_SECONDS: u64 = 10;
/// The number of rejected requests with the same status and reason code that are logged at once.
pub(crate) const REJECTION_LOG_BURST: u32 = 10;
