//! Ends a command after a signal, whatever it is doing, and removes its temporary files.
//!
//! A separate thread does this, because the command may be in work that cannot be canceled, such as
//! a check by the storage engine or a write to a full pipe.

use std::{ffi::c_int, fs::File, io, sync::mpsc, thread, time::Duration};

use kvstore_storage::Cleanup;
use signal_hook::{
    consts::{SIGHUP, SIGINT, SIGTERM},
    iterator::Signals,
    low_level::signal_name,
};

use crate::{
    error::FatalError,
    exit::{self, Exit},
};

/// The time that a command has for an orderly stop, if it can save or print its progress.
const GRACE_PERIOD: Duration = Duration::from_millis(800);
/// How long the last message may wait for stderr.
const REPORT_TIMEOUT: Duration = Duration::from_millis(150);

/// How a command reacts to signals.
pub(crate) struct Interruption {
    /// The interrupted work, such as "the backup".
    subject: &'static str,
    /// What remains, or what to do next.
    advice: &'static str,
    signals: &'static [c_int],
    grace_period: Duration,
}

impl Interruption {
    pub(crate) const fn new(subject: &'static str, advice: &'static str) -> Self {
        Self { subject, advice, signals: &[SIGINT, SIGTERM], grace_period: Duration::ZERO }
    }

    /// Gives the command time for an orderly stop. Use this if it also listens for the signals.
    pub(crate) const fn with_grace_period(self) -> Self {
        Self { grace_period: GRACE_PERIOD, ..self }
    }

    pub(crate) const fn with_hangup(self) -> Self {
        Self { signals: &[SIGINT, SIGTERM, SIGHUP], ..self }
    }

    /// Starts the thread. `report` prints the error with which the command ends.
    pub(crate) fn watch(self, report: fn(&anyhow::Error) -> Exit) -> io::Result<()> {
        let mut signals = Signals::new(self.signals)?;
        thread::Builder::new().name("signals".into()).spawn(move || {
            if let Some(signal) = signals.forever().next() {
                self.end_process(signal, report);
            }
        })?;
        Ok(())
    }

    #[expect(clippy::disallowed_methods, reason = "a command that stops in time ends the process")]
    fn end_process(self, signal: c_int, report: fn(&anyhow::Error) -> Exit) -> ! {
        thread::sleep(self.grace_period);

        // Silence stdout first. A running `kvstore check` would otherwise report the temporary
        // files as corrupt when the cleanup removes them.
        if let Ok(null) = File::options().write(true).open("/dev/null") {
            let _ = rustix::stdio::dup2_stdout(null);
        }
        Cleanup::run_all_before_exit();

        let name = signal_name(signal).unwrap_or("a signal");
        let message = format!("{} was interrupted by {name}; {}", self.subject, self.advice);
        let error = FatalError::new(Exit::Interrupted, message).into();

        // Print from another thread, so that a blocked stderr cannot prevent the exit.
        let (sender, reported) = mpsc::channel();
        let _ = thread::Builder::new().spawn(move || sender.send(report(&error)));
        let _ = reported.recv_timeout(REPORT_TIMEOUT);

        exit::now(Exit::Interrupted)
    }
}
