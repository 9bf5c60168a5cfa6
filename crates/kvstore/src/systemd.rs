//! Integrates with systemd if it started this process. Supports the readiness notification
//! (`sd_notify(3)`) and log priorities in the journal (`sd-daemon(3)`).

use std::{
    io,
    os::{
        linux::net::SocketAddrExt as _,
        unix::{
            ffi::OsStrExt as _,
            net::{SocketAddr, UnixDatagram},
        },
    },
    sync::LazyLock,
};

use rustix::fs::fstat;
use tracing::Level;

use crate::settings;

/// Notifies the service manager that the server is accepting requests (`Type=notify`).
pub(crate) fn notify_ready() -> io::Result<()> {
    let Some(name) = settings::notify_socket() else { return Ok(()) };
    let address = match name.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(&name)?,
    };
    UnixDatagram::unbound()?.send_to_addr(b"READY=1", &address).map(drop)
}

pub(crate) fn logs_to_journal() -> bool {
    static TO_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
        let Some(stream) = settings::journal_stream() else { return false };
        let Ok(stderr) = fstat(io::stderr()) else { return false };
        stream == *format!("{}:{}", stderr.st_dev, stderr.st_ino)
    });
    *TO_JOURNAL
}

/// Prefixes each line with the error priority, if stderr is connected to the journal.
pub(crate) fn as_error(text: &str) -> String {
    if !logs_to_journal() {
        return text.to_owned();
    }
    text.split_inclusive('\n').map(|line| format!("{}{line}", priority(&Level::ERROR))).collect()
}

/// Returns the journal prefix for a log level.
pub(crate) const fn priority(level: &Level) -> &'static str {
    match *level {
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        Level::DEBUG | Level::TRACE => "<7>",
    }
}
