//! Writes complete log lines to stderr. If the reader stalls, lines are dropped so that logging
//! never blocks the server.

use std::{
    io::{self, Write},
    sync::atomic::{AtomicBool, Ordering},
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    pipe::PIPE_BUF,
};
use tracing::Metadata;
use tracing_subscriber::fmt::MakeWriter;

use crate::systemd::{logs_to_journal, priority};

/// How long a line waits for a slow reader. After a timeout, further lines are dropped immediately
/// for as long as stderr remains unwritable.
const WAIT_MAX: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };
const NO_WAIT: Timespec = Timespec { tv_sec: 0, tv_nsec: 0 };

/// Writes to stderr, dropping the rest of the text if the reader stalls.
pub(crate) fn write(text: &[u8]) {
    let mut stderr = io::stderr().lock();

    // A writable pipe accepts at least `PIPE_BUF` bytes without blocking.
    for chunk in text.chunks(PIPE_BUF) {
        let written = if wait_until_writable() {
            stderr.write_all(chunk)
        } else {
            Err(io::ErrorKind::TimedOut.into())
        };
        if written.is_err() {
            metrics::counter!("kvstore_log_lines_lost_total").increment(1);
            return;
        }
    }
}

/// Returns `false` if stderr is still not writable after the wait.
fn wait_until_writable() -> bool {
    static IS_STUCK: AtomicBool = AtomicBool::new(false);

    let wait = if IS_STUCK.load(Ordering::Relaxed) { NO_WAIT } else { WAIT_MAX };
    let ready_count = poll(&mut [PollFd::new(&io::stderr(), PollFlags::OUT)], Some(&wait));
    let has_timed_out = ready_count == Ok(0);
    IS_STUCK.store(has_timed_out, Ordering::Relaxed);
    !has_timed_out
}

/// Creates a writer for each log event. When logging to the journal, the writer prefixes the line
/// with its priority.
pub(crate) struct LogEventWriterFactory;

pub(crate) struct LogLine {
    priority: &'static str,
}

impl MakeWriter<'_> for LogEventWriterFactory {
    type Writer = LogLine;

    fn make_writer(&self) -> LogLine {
        LogLine { priority: "" }
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> LogLine {
        LogLine { priority: if logs_to_journal() { priority(event.level()) } else { "" } }
    }
}

impl Write for LogLine {
    /// Writes the line in a single call, so that it is not interleaved with other output.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        write(&[self.priority.as_bytes(), line].concat());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
