//! Describes the source of an import, and reads it on a dedicated thread.

use std::sync::{Arc, atomic::AtomicU64};

use anyhow::{Context, bail};
use kvstore_client::{Client, ImportOrigin, Lines};
use kvstore_storage::{Clock, SystemClock};

use super::{
    batcher::Batcher,
    format::DetectedFormat,
    input::ImportInput,
    json_reader::{JsonReadError, JsonReader},
    lines::{self, large_line_limit::LargeLineLimit},
    objects,
    other_stores::etcd_and_consul,
    redis::{self, KeySelection, RedisDumpFormat, RedisSource, TargetServer},
    rows::options::RowOptions,
    state::ImportTotals,
    table,
};
use crate::amount::ProgressTotal;

/// The source of the imported entries.
pub(super) enum ImportSource {
    Input(Box<ImportInput>, DetectedFormat),
    RedisDump(Box<ImportInput>, RedisDumpFormat, KeySelection),
    Redis(Box<RedisSource>, KeySelection),
}

impl ImportSource {
    /// Returns whether an interrupted import from this source can be resumed.
    pub(super) const fn is_resumable(&self) -> bool {
        matches!(self, Self::Input(_, DetectedFormat::Lines))
    }

    pub(super) const fn origin(&self) -> ImportOrigin {
        match self {
            Self::Input(..) => ImportOrigin::File,
            Self::RedisDump(..) | Self::Redis(..) => ImportOrigin::Redis,
        }
    }

    pub(super) fn redis_server(&self) -> Option<&RedisSource> {
        if let Self::Redis(server, _) = self { Some(server) } else { None }
    }

    /// Returns the size of the source, if it is known.
    pub(super) fn total(&self) -> ProgressTotal {
        match self {
            Self::Input(input, _) | Self::RedisDump(input, ..) => {
                input.bytes.map_or(ProgressTotal::Unknown, ProgressTotal::Bytes)
            }
            // Redis does not report how many keys match a pattern.
            Self::Redis(_, KeySelection { pattern: Some(_), .. }) => ProgressTotal::Unknown,
            Self::Redis(redis, _) => redis.key_count.map_or(ProgressTotal::Unknown, |key_count| {
                ProgressTotal::Keys { estimate: key_count, seen: Arc::clone(&redis.keys_seen) }
            }),
        }
    }

    pub(super) fn bytes_read_counter(&self) -> Arc<AtomicU64> {
        match self {
            Self::Input(input, _) | Self::RedisDump(input, ..) => Arc::clone(&input.bytes_read),
            Self::Redis(redis, _) => Arc::clone(&redis.bytes_read),
        }
    }

    /// Returns a second source that reads the same regular file from its beginning.
    pub(super) fn reopen(&self) -> anyhow::Result<Self> {
        Ok(match self {
            Self::Input(input, format) => Self::Input(Box::new(input.reopen()?), format.clone()),
            Self::RedisDump(input, format, selection) => {
                Self::RedisDump(Box::new(input.reopen()?), format.clone(), selection.clone())
            }
            Self::Redis(..) => bail!("a Redis server is not a file"),
        })
    }

    /// Starts reading for an import. A dry run has no `target`.
    pub(super) fn start(
        self,
        with_metadata: bool,
        rows: RowOptions,
        target: Option<(Client, TargetServer)>,
        batcher: Batcher,
    ) -> anyhow::Result<()> {
        let (client, target) = target.unzip();
        let large_lines = client.map(LargeLineLimit::of_server).unwrap_or_default();
        self.spawn(with_metadata, rows, large_lines, target, batcher)
    }

    /// Starts reading for a check, which asks the server only for its limits.
    pub(super) fn start_check(
        self,
        with_metadata: bool,
        rows: RowOptions,
        server: &Client,
        batcher: Batcher,
    ) -> anyhow::Result<()> {
        self.spawn(with_metadata, rows, LargeLineLimit::of_server(server.clone()), None, batcher)
    }

    /// Reads on a dedicated thread. The thread is never joined, because it may block indefinitely on
    /// a pipe.
    fn spawn(
        mut self,
        with_metadata: bool,
        rows: RowOptions,
        large_lines: LargeLineLimit,
        target: Option<TargetServer>,
        mut batcher: Batcher,
    ) -> anyhow::Result<()> {
        // Messages cite line numbers only for `DetectedFormat::Lines`, the one resumable format.
        if !self.is_resumable() {
            batcher.count_as_items();
        }

        // A restore keeps the metadata of each line. Any other import needs the current time, to
        // find the entries that have expired.
        let clock = SystemClock::default();
        let parse_mode =
            move || if with_metadata { Lines::Entries } else { Lines::Puts(clock.now()) };

        std::thread::Builder::new()
            .name("reader".into())
            .spawn(move || {
                let result =
                    self.read(&rows, &parse_mode, &large_lines, target.as_ref(), &mut batcher);
                batcher.end(result);
            })
            .context("failed to start the reader thread")?;
        Ok(())
    }

    /// Passes every entry to the batcher, and warns if there was none.
    fn read(
        &mut self,
        rows: &RowOptions,
        parse_mode: &impl Fn() -> Lines,
        large_lines: &LargeLineLimit,
        target: Option<&TargetServer>,
        batcher: &mut Batcher,
    ) -> anyhow::Result<()> {
        match self {
            Self::Input(input, format) => {
                read_input(input, format, rows, parse_mode, large_lines, batcher)?;
            }
            Self::RedisDump(input, format, selection) => {
                redis::read_dump(input, format, target, selection, batcher)?;
            }
            Self::Redis(redis, selection) => redis::read_server(redis, target, selection, batcher)?,
        }

        if matches!(batcher.totals, ImportTotals { entries: 0, skipped: 0, expired: 0, .. }) {
            batcher.note(self.empty_warning().to_owned())?;
        }
        Ok(())
    }

    const fn empty_warning(&self) -> &'static str {
        match self {
            Self::RedisDump(.., selection) | Self::Redis(_, selection)
                if selection.pattern.is_some() =>
            {
                "no key matches the pattern; check --match"
            }
            Self::Redis(..) => "the Redis database is empty; check the URL",
            _ => "the input is empty or has no entries; check the command that produced it",
        }
    }
}

fn read_input(
    input: &mut ImportInput,
    format: &DetectedFormat,
    rows: &RowOptions,
    parse_mode: impl Fn() -> Lines,
    large_lines: &LargeLineLimit,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    let result = match format {
        DetectedFormat::Lines => {
            return lines::read(input.reader(), parse_mode, large_lines, batcher);
        }
        DetectedFormat::Csv(header) => {
            return table::read(input, header, rows, parse_mode, batcher);
        }
        DetectedFormat::IndentedItems => {
            objects::read_indented(&mut JsonReader::new(input.reader()), parse_mode, batcher)
        }
        DetectedFormat::Rows(source) => {
            objects::read_rows(&mut JsonReader::new(input.reader()), source, parse_mode, batcher)
        }
        DetectedFormat::Map => {
            objects::read_map(&mut JsonReader::new(input.reader()), parse_mode, batcher)
        }
        DetectedFormat::Etcd => {
            etcd_and_consul::read_etcd(&mut JsonReader::new(input.reader()), batcher)
        }
        DetectedFormat::Consul => {
            etcd_and_consul::read_consul(&mut JsonReader::new(input.reader()), batcher)
        }
    };

    if result.as_ref().is_err_and(anyhow::Error::is::<JsonReadError>) {
        // The entries before the syntax error are valid, so store them.
        batcher.flush()?;
    }
    result
}
