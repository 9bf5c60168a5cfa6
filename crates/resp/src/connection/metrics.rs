//! Prometheus metrics for commands. The metric handles are cached, so that a command does not need
//! a lookup by name.

use std::{sync::OnceLock, time::Duration};

use metrics::{Counter, Histogram, Unit, counter, describe_counter, describe_histogram, histogram};

use crate::handler::command::CommandTable;

/// The metric handles of one command. They are created lazily, because most commands are never
/// used.
#[derive(Default)]
struct CommandMetricHandles {
    name: &'static str,
    succeeded: OnceLock<Counter>,
    failed: OnceLock<Counter>,
    duration: OnceLock<Histogram>,
}

/// The metric handles of each command, indexed like the command table. The last element is for
/// unknown commands.
pub(crate) struct CommandMetrics(Vec<CommandMetricHandles>);

impl CommandMetrics {
    pub(crate) fn new(table: &CommandTable) -> Self {
        describe_counter!(
            "kvstore_redis_commands_total",
            "Completed Redis protocol commands. The `result` label is `ok` or `error`."
        );
        describe_histogram!(
            "kvstore_redis_run_duration_seconds",
            Unit::Seconds,
            "Time to execute one Redis protocol command or one group (run) of commands. The \
             server groups the commands that arrive together and records one sample per group. \
             The `command` label is the name of the group's first command that uses data. \
             Blocking commands are not recorded."
        );
        Self(
            table
                .specs
                .iter()
                .map(|spec| spec.name)
                .chain(["unknown"])
                .map(|name| CommandMetricHandles { name, ..CommandMetricHandles::default() })
                .collect(),
        )
    }

    pub(crate) fn count(&self, table_index: usize, has_failed: bool, commands: usize) {
        let Some(CommandMetricHandles { name, succeeded, failed, .. }) = self.0.get(table_index)
        else {
            return;
        };
        let (handle, result) = if has_failed { (failed, "error") } else { (succeeded, "ok") };
        handle
            .get_or_init(
                || counter!("kvstore_redis_commands_total", "command" => *name, "result" => result),
            )
            .increment(commands as u64);
    }

    pub(crate) fn record_duration(&self, table_index: usize, elapsed: Duration) {
        let Some(CommandMetricHandles { name, duration, .. }) = self.0.get(table_index) else {
            return;
        };
        duration
            .get_or_init(|| histogram!("kvstore_redis_run_duration_seconds", "command" => *name))
            .record(elapsed.as_secs_f64());
    }
}
