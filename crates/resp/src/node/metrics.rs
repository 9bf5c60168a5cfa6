//! Counts commands for Prometheus and `INFO commandstats`. The metric handles are cached, so that a
//! command does not need a lookup by name.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use metrics::{Counter, Histogram, Unit, counter, describe_counter, describe_histogram, histogram};

/// The traffic of the Redis port, for `INFO stats`.
pub(crate) static RECEIVED_BYTES: AtomicU64 = AtomicU64::new(0);
pub(crate) static SENT_BYTES: AtomicU64 = AtomicU64::new(0);

/// The connections that were closed because they sent a command that was too large.
pub(crate) static INPUT_LIMIT_DISCONNECTS: AtomicU64 = AtomicU64::new(0);
/// The subscribers and monitors that were disconnected because they had too much unread output.
pub(crate) static OUTPUT_LIMIT_DISCONNECTS: AtomicU64 = AtomicU64::new(0);

/// The metric handles of one command. They are created lazily, because most commands are never
/// used.
#[derive(Default)]
struct CommandMetricHandles {
    name: &'static str,
    succeeded: OnceLock<Counter>,
    failed: OnceLock<Counter>,
    duration: OnceLock<Histogram>,
    successes: AtomicU64,
    failures: AtomicU64,
    micros: AtomicU64,
}

/// The metric handles of each command, indexed like the command table. The last element is for
/// unknown commands.
pub(crate) struct CommandMetrics(Vec<CommandMetricHandles>);

impl CommandMetrics {
    pub(crate) fn new(names: impl Iterator<Item = &'static str>) -> Self {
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

        let names = names.chain(["unknown"]);
        Self(names.map(|name| CommandMetricHandles { name, ..Default::default() }).collect())
    }

    pub(crate) fn count(&self, table_index: usize, has_failed: bool, commands: usize) {
        let Some(handles) = self.0.get(table_index) else { return };
        let CommandMetricHandles { name, succeeded, failed, successes, failures, .. } = handles;
        let (handle, total, result) =
            if has_failed { (failed, failures, "error") } else { (succeeded, successes, "ok") };

        total.fetch_add(commands as u64, Ordering::Relaxed);
        let counter = handle.get_or_init(
            || counter!("kvstore_redis_commands_total", "command" => *name, "result" => result),
        );
        counter.increment(commands as u64);
    }

    pub(crate) fn record_duration(&self, table_index: usize, elapsed: Duration) {
        let Some(handles) = self.0.get(table_index) else { return };
        let CommandMetricHandles { name, duration, micros, .. } = handles;
        duration
            .get_or_init(|| histogram!("kvstore_redis_run_duration_seconds", "command" => *name))
            .record(elapsed.as_secs_f64());
        micros.fetch_add(elapsed.as_micros() as u64, Ordering::Relaxed);
    }

    /// Returns the number of completed commands.
    pub(crate) fn total(&self) -> u64 {
        let counts = self.0.iter().flat_map(|command| [&command.successes, &command.failures]);
        counts.map(|count| count.load(Ordering::Relaxed)).sum()
    }

    /// Returns the lines of `INFO commandstats`, which leave out unknown commands.
    pub(crate) fn info_lines(&self) -> String {
        let Some((_unknown, known)) = self.0.split_last() else { return String::new() };
        known.iter().filter_map(CommandMetricHandles::info_line).collect()
    }
}

impl CommandMetricHandles {
    /// Returns `None` if the command has never been called.
    fn info_line(&self) -> Option<String> {
        let successes = self.successes.load(Ordering::Relaxed);
        let failures = self.failures.load(Ordering::Relaxed);
        let micros = self.micros.load(Ordering::Relaxed);
        let calls = successes + failures;
        if calls == 0 {
            return None;
        }

        Some(format!(
            "cmdstat_{}:calls={calls},usec={micros},usec_per_call={:.2},rejected_calls=0,\
             failed_calls={failures}\n",
            self.name,
            micros as f64 / calls as f64
        ))
    }
}
