//! Sets up the filter, the format and the output of the log.

use std::io::IsTerminal;

use anyhow::Context;
use tracing_subscriber::EnvFilter;

use crate::serve::log_writer::LogEventWriterFactory;

/// Starts logging to stderr, as text on a terminal and as JSON otherwise.
pub(crate) fn start_logs(level: &str) -> anyhow::Result<()> {
    // These dependencies log verbosely, including stored values and paths from the build machine.
    // The user's filter comes last, so it overrides these defaults.
    let directives = format!("refinery_core=warn,openraft=off,tokio_postgres=info,{level}");
    let filter = EnvFilter::try_new(directives).with_context(|| {
        format!(
            "invalid log level {level:?}; use error, warn, info, debug or trace, or target=level \
             pairs"
        )
    })?;

    let logs = tracing_subscriber::fmt().with_env_filter(filter).with_writer(LogEventWriterFactory);
    if std::io::stderr().is_terminal() {
        logs.with_target(false).try_init().map_err(anyhow::Error::from_boxed)
    } else {
        logs.json().flatten_event(true).try_init().map_err(anyhow::Error::from_boxed)
    }
}
