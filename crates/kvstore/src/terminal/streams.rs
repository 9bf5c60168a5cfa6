//! The standard output and error of a command, which discard their text once the reader is gone.
//!
//! A closed pipe must not decide a command's exit code. Ctrl-C also ends the `tee` in `kvstore import
//! --follow | tee`, and `kvstore check | head` must still report corruption. A command whose only job is
//! its output asks [`is_stdout_closed`], so that it stops early.

use std::{
    io::{self, ErrorKind, Write},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// How often to check whether stdout has been closed.
const CLOSED_POLL_INTERVAL: Duration = Duration::from_millis(250);

static IS_STDOUT_CLOSED: AtomicBool = AtomicBool::new(false);

pub(crate) struct Stream<W> {
    inner: W,
    /// Set when a write finds that the reader is gone.
    is_closed: Option<&'static AtomicBool>,
}

pub(crate) fn stdout() -> Stream<io::StdoutLock<'static>> {
    Stream { inner: io::stdout().lock(), is_closed: Some(&IS_STDOUT_CLOSED) }
}

pub(crate) fn stderr() -> Stream<io::StderrLock<'static>> {
    Stream { inner: io::stderr().lock(), is_closed: None }
}

/// Returns whether the reader has closed stdout. For a pipe, this needs no write.
pub(crate) fn is_stdout_closed() -> bool {
    let stdout = io::stdout();
    // `poll` reports `ERR` for a pipe without a reader, even if no event is requested.
    let mut poll_fds = [PollFd::new(&stdout, PollFlags::empty())];
    let no_wait = Timespec::default();
    let polled = poll(&mut poll_fds, Some(&no_wait));

    let has_no_reader =
        polled.is_ok() && poll_fds.iter().any(|fd| fd.revents().contains(PollFlags::ERR));
    has_no_reader || IS_STDOUT_CLOSED.load(Ordering::Relaxed)
}

/// Waits until the reader closes stdout.
pub(crate) async fn stdout_closed() {
    while !is_stdout_closed() {
        tokio::time::sleep(CLOSED_POLL_INTERVAL).await;
    }
}

impl<W> Stream<W> {
    fn unless_closed<T>(&self, result: io::Result<T>, discarded: T) -> io::Result<T> {
        match result {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => {
                if let Some(is_closed) = self.is_closed {
                    is_closed.store(true, Ordering::Relaxed);
                }
                Ok(discarded)
            }
            result => result,
        }
    }
}

impl<W: Write> Write for Stream<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes);
        self.unless_closed(written, bytes.len())
    }

    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        let written = self.inner.write_all(bytes);
        self.unless_closed(written, ())
    }

    fn flush(&mut self) -> io::Result<()> {
        let flushed = self.inner.flush();
        self.unless_closed(flushed, ())
    }
}
