//! Limits of HTTP: heads, bodies and connections.

/// How often a body is held, at most, while it is in flight: its share of the memory budget.
pub(crate) const BODY_COPIES: u64 = 2;
/// Time for the head of a request to arrive; also how long an idle connection is kept. A proxy has to let go of one first, or it sends a
/// write into a connection that is being closed: nginx and the balancers of AWS do so after 60 s. Where places are scarce, idle
/// connections give way before that.
pub(crate) const HEADER_TIMEOUT_MS_DEFAULT: u64 = 90_000;
/// Time in which a further part of a body must arrive.
pub(crate) const BODY_IDLE_TIMEOUT_MS_DEFAULT: u64 = 15_000;
/// Bytes of such a part, unless less is left: the least rate of an upload.
pub(crate) const BODY_PROGRESS_BYTES: usize = 16 << 10;
/// Time for a whole body.
pub(crate) const BODY_TIMEOUT_MS_DEFAULT: u64 = 120_000;
/// Time for one write of an answer to make progress.
pub(crate) const SEND_TIMEOUT_MS_DEFAULT: u64 = 30_000;
/// Bytes of the head of a request.
pub(crate) const HEADER_BYTES_MAX: usize = 32 << 10;
/// How fast a backup is sent unless the client asks for another rate, in MiB per second: writers must not feel it.
pub(crate) const BACKUP_RATE_MB_DEFAULT: u64 = 64;
/// The highest rate that can be asked for.
pub(crate) const BACKUP_RATE_MB_MAX: u64 = 1_000_000;
/// Errors listed in one problem document; the rest are counted.
pub(crate) const PROBLEM_ERRORS_MAX: usize = 100;

/// Changes in one answer, unless another number is asked for.
pub(crate) const CHANGES_DEFAULT: usize = 1_000;
/// How long a request may wait for changes: proxies cut what is silent for a minute.
pub(crate) const CHANGES_WAIT_SECONDS_MAX: u64 = 50;
/// How long a client of a stream of events may read nothing: it holds memory that others wait for, and can resume.
pub(crate) const EVENTS_UNREAD_SECONDS_MAX: u64 = 5;
/// How long a stream of events may be silent.
pub(crate) const EVENTS_IDLE_SECONDS_MAX: u64 = 10;
