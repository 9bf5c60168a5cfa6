//! `kvstore import`: imports entries from a file or stdin in batches, keeping only a few batches in
//! memory.
//!
//! An *item* is an entry in kvstore's own JSON form, such as `{"key": "a", "value": 1}`, to which
//! the entries of every format are converted. A *batch* is a group of items that is sent in one
//! request.
//!
//! 1. `options.rs` opens the input (`input/`) and finds its format (`detect/`). A regular file then
//!    passes steps 2 and 3 once without being stored (`file_check.rs`).
//! 2. On a dedicated thread, `source.rs` runs the reader of that format, which is `lines/`,
//!    `objects.rs`, `table/`, `other_stores/` or `redis/`. The reader produces records (`record/`).
//! 3. `batcher/` groups the records into batches, and passes them through `reader_queue.rs`. It
//!    refuses a record that would lose data (`loss.rs`).
//! 4. Meanwhile, `sender/` sends the earlier batches. A small state file (`state/`) records which
//!    part of the input is known to be stored, so that an interrupted import can be resumed.

mod batch;
mod batcher;
mod detect;
mod dry_run;
mod file_check;
mod format;
mod input;
mod json_reader;
mod lines;
mod loss;
mod objects;
mod options;
mod other_stores;
mod oversized_values;
mod reader_queue;
mod record;
mod redis;
mod rows;
mod sender;
mod source;
mod starting_point;
mod state;
mod table;

use std::{
    io::{self, Read},
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use anyhow::Context;
use kvstore_client::{Client, Lines};
use kvstore_storage::{CacheSettings, Clock, SystemClock};
use kvstore_types::Timestamp;

pub(crate) use self::batcher::losses::DataLosses;
use self::{
    batch::OnInvalid,
    batcher::{Batcher, key_prefix::KeyPrefix, settings::BatcherSettings},
    file_check::Destination,
    lines::large_line_limit::LargeLineLimit,
    reader_queue::ReaderQueue,
    redis::{RedisDumpFormat, TargetServer},
    sender::main_loop::{BatchSender, ServerLink},
    source::ImportSource,
    starting_point::StartingPoint,
};
pub use self::{
    format::ImportFormat,
    loss::Loss,
    options::{ImportOptions, OpenedSource},
    redis::SourceChanges,
    rows::options::RowOptions,
    sender::{error::ImportBatchError, main_loop::ImportOutcome},
    state::ImportTotals,
};
use crate::{
    amount::{ProgressAmount, ProgressTotal},
    cache_prefixes::read_cache,
    frontend::Frontend,
    retry::OutageTracker,
};

/// The result of an import that started sending.
pub struct ImportReport {
    pub outcome: anyhow::Result<ImportOutcome>,
    /// The totals up to the last batch that is known to be stored.
    pub stored_totals: ImportTotals,
    /// Whether a state file exists from which the import can be resumed.
    pub can_resume: bool,
    /// Describes a change of a Redis server that the copy may have missed.
    pub missed_change: Option<String>,
}

impl ImportOptions {
    /// Reads and validates the whole input without sending anything. For a Redis server, it also
    /// names the commands that the server has served and that `is_supported` rejects.
    ///
    /// # Errors
    /// Fails if the input cannot be read to its end.
    pub async fn dry_run(
        &self,
        OpenedSource(mut source): OpenedSource,
        frontend: &dyn Frontend,
        is_supported: fn(&str) -> bool,
    ) -> anyhow::Result<ImportTotals> {
        if let ImportSource::Redis(redis, _) = &mut source {
            redis.is_supported = Some(is_supported);
        }

        let total = source.total();
        let (sender, receiver) = ReaderQueue::new();
        let on_invalid = if self.skip_invalid { OnInvalid::Skip } else { OnInvalid::Report };
        let settings =
            BatcherSettings { on_invalid, stops_at_loss: false, ..self.batcher_settings(&source) };
        let batcher = self.batcher(sender, settings, &source);
        source.start(self.with_metadata, self.rows.clone(), None, batcher)?;

        dry_run::run(receiver, frontend, total).await
    }

    /// Sends the input to the server.
    ///
    /// # Errors
    /// Fails if the import cannot start. Later failures are returned in [`ImportReport::outcome`].
    pub async fn run(
        &self,
        OpenedSource(mut source): OpenedSource,
        client: Client,
        frontend: &dyn Frontend,
    ) -> anyhow::Result<ImportReport> {
        let bytes_read = source.bytes_read_counter();
        let total = source.total();
        let mut start = StartingPoint::find(self, client.url(), &source)?;
        let earlier_part = self.read_earlier_part(&mut source, start.state.offset())?;
        if let ImportSource::Input(input, _) = &mut source {
            start.state.seek_to_offset(input)?;
        }

        let (server_time, cache) = self.prepare(&source, &client, frontend).await?;
        start.state.check_age(server_time)?;
        start.check_store(self, &client).await?;

        let initial_amount = ProgressAmount {
            entries: start.state.totals().entries,
            bytes: bytes_read.load(Ordering::Relaxed),
        };
        let progress = frontend.start_progress(total, initial_amount);
        start.announce(self, &*progress.message_sink());

        // Unlike a file from --state, the default state file is optional.
        if self.state.is_none() {
            start.drop_unwritable_file(&*progress.message_sink());
        }
        let StartingPoint { state, file, is_resumed } = start;

        let (sender, receiver) = ReaderQueue::new();
        let settings = BatcherSettings { cache, ..self.batcher_settings(&source) };
        let on_invalid = settings.on_invalid;
        let mut batcher = self.batcher(sender, settings, &source);
        batcher.resume(state.offset(), state.input_totals());
        if let Some(earlier_part) = earlier_part {
            batcher.remember_keys_of(earlier_part);
        }
        let client = client.for_import(source.origin());
        let target = client.clone();

        let (outage, client) = OutageTracker::new(client, self.retry_for, progress.message_sink());
        let server = source.redis_server();
        let finish =
            server.filter(|server| server.is_followed()).map(|server| server.finish.clone());
        let missed_change = server.map(|server| Arc::clone(&server.missed_change));

        let destination = TargetServer::new(client.clone(), outage.clone(), self.keeps_extra_keys);
        let receipts = finish.is_some().then(|| Arc::clone(&destination.receipts));
        let link = ServerLink { client, outage, receipts };
        let mut batch_sender =
            BatchSender::new(link, on_invalid, state, file.clone(), server_time, progress);

        source.start(
            self.with_metadata,
            self.rows.clone(),
            Some((target, destination)),
            batcher,
        )?;
        let outcome = batch_sender.run(receiver, finish, frontend).await;
        let missed_change = missed_change.and_then(|change| change.get().cloned());

        let is_done = matches!(outcome, Ok(ImportOutcome::Done(_)));
        let has_progress = is_resumed || !batch_sender.has_sent_nothing();
        let can_resume = file.is_some() && has_progress && !is_done;
        if !can_resume && let Some(file) = file {
            file.remove();
        }

        Ok(ImportReport {
            outcome,
            stored_totals: batch_sender.totals(),
            can_resume,
            missed_change,
        })
    }

    /// Checks a regular file. Returns the server's time afterwards, and the keys that it may evict.
    async fn prepare(
        &self,
        source: &ImportSource,
        client: &Client,
        frontend: &dyn Frontend,
    ) -> anyhow::Result<(Timestamp, Option<CacheSettings>)> {
        let progress = frontend.start_progress(ProgressTotal::Unknown, ProgressAmount::default());
        let messages = progress.message_sink();
        let (outage, client) =
            OutageTracker::new(client.clone(), self.retry_for, Arc::clone(&messages));

        let cache = outage.retry(|| read_cache(&client)).await?;
        let is_file = matches!(source.total(), ProgressTotal::Bytes(_));
        if !is_file && self.state.is_none() {
            return Ok((SystemClock::default().now(), cache));
        }

        let health = match outage.retry(|| client.health()).await {
            // A proxy may hide the health of the server.
            Err(error) if !error.is_retryable() => None,
            health => Some(health?),
        };
        let asked_at = Instant::now();

        let limit = health.as_ref().and_then(|health| health.document.get("max_value_bytes"));
        let value_bytes_max = limit.and_then(|limit| limit.as_u64()?.try_into().ok());
        self.check_file(source, Destination { client: &client, value_bytes_max }, &*messages)
            .await?;

        let server_time = match health {
            Some(health) => health.time.plus_seconds(asked_at.elapsed().as_secs()),
            None => SystemClock::default().now(),
        };
        Ok((server_time, cache))
    }

    /// Reads the part of the input that an interrupted import has stored, without consuming it. The
    /// returned batcher knows its keys, which the rest of the input must not repeat.
    fn read_earlier_part(
        &self,
        source: &mut ImportSource,
        bytes: u64,
    ) -> anyhow::Result<Option<Batcher>> {
        if bytes == 0 {
            return Ok(None);
        }
        let settings = BatcherSettings {
            on_invalid: OnInvalid::Skip,
            accepted_losses: Loss::ALL.to_vec(),
            ..self.batcher_settings(source)
        };
        let mut batcher = self.batcher(ReaderQueue::discarding(), settings, source);
        let ImportSource::Input(input, _) = source else { return Ok(None) };

        let now = SystemClock::default().now();
        let parse_mode = if self.with_metadata { Lines::Entries } else { Lines::Puts(now) };
        let read = input.look_ahead(|reader| {
            let limit = LargeLineLimit::default();
            match lines::read(&mut reader.take(bytes), || parse_mode, &limit, &mut batcher) {
                Err(error) if error.is::<io::Error>() => Err(error),
                // Any other error means that the input has changed, which the caller checks next.
                _ => Ok(()),
            }
        });
        read.context("cannot search the stored lines for repeated keys")?;
        Ok(Some(batcher))
    }

    fn batcher(
        &self,
        sender: ReaderQueue,
        settings: BatcherSettings,
        source: &ImportSource,
    ) -> Batcher {
        let read = source.bytes_read_counter();
        Batcher::new(sender, settings, Box::new(move || read.load(Ordering::Relaxed)))
    }

    fn batcher_settings(&self, source: &ImportSource) -> BatcherSettings {
        // A Redis source needs no prefix here, because `RedisWriter` inserts `--prefix` after the
        // database prefix.
        let is_redis = !matches!(source, ImportSource::Input(..));
        let prefix = if is_redis { "" } else { self.rows.prefix() };

        let has_distinct_keys = matches!(
            source,
            ImportSource::Redis(..) | ImportSource::RedisDump(_, RedisDumpFormat::Rdb(_), _)
        );

        BatcherSettings {
            on_invalid: if self.skip_invalid { OnInvalid::Skip } else { OnInvalid::Stop },
            accepted_losses: self.accepted_losses.clone(),
            stops_at_loss: true,
            prefix: KeyPrefix(prefix.to_owned()),
            // A restore can write each key only once, so it treats a duplicate as invalid.
            last_duplicate_wins: !self.with_metadata,
            reports_repeated_keys: !has_distinct_keys,
            detects_documents: self.detects_documents,
            cache: None,
        }
    }
}
