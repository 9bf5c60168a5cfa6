//! Sets up the filter, the format and the output of the log.

use std::io::IsTerminal;

use anyhow::Context;
use tracing_subscriber::EnvFilter;

use crate::serve::log_writer::LogEventWriterFactory;

/// Starts logging to stderr, as text on a terminal and as JSON otherwise.
pub(crate) fn start_logs(level: &str) -> anyhow::Result<()> {
    let aliases = cluster_aliases(level);
    // These dependencies log verbosely, including stored values and paths from the build machine.
    // The user's filter comes last, so it overrides both these defaults and the aliases.
    let directives =
        format!("refinery_core=warn,openraft=off,tokio_postgres=info,{aliases}{level}");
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

/// Returns a `kvstore_cluster` directive for each directive in `filter` that names a former target
/// of the cluster code, so that existing filters keep working. For example,
/// `kvstore_embedded=debug` yields `kvstore_cluster=debug,`.
fn cluster_aliases(filter: &str) -> String {
    let mut aliases = String::new();
    // The last directive for a target wins, so the more specific target comes second.
    for former_target in ["kvstore_embedded", "kvstore_embedded::cluster"] {
        for directive in filter.split(',') {
            match directive.split_once('=') {
                Some((target, level)) if target == former_target => {
                    aliases += &format!("kvstore_cluster={level},")
                }
                None if directive == former_target => aliases += "kvstore_cluster,",
                _ => {}
            }
        }
    }
    aliases
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn former_cluster_targets_still_select_the_cluster() {
        for (filter, aliases) in [
            ("info", ""),
            ("warn,kvstore_embedded", "kvstore_cluster,"),
            ("warn,kvstore_embedded::rocksdb=debug", ""),
            (
                "kvstore_embedded::cluster=debug,kvstore_embedded=off",
                "kvstore_cluster=off,kvstore_cluster=debug,",
            ),
        ] {
            assert_eq!(cluster_aliases(filter), aliases, "for {filter:?}");
        }
    }
}
