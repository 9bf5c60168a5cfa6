//! `kvstore import`: imports entries from a file or stdin in batches, keeping only a few batches in
//! memory.
//!
//! An *item* is an entry in kvstore's own JSON form, such as `{"key": "a", "value": 1}`, to which
//! the entries of every format are converted. A *batch* is a group of items that is sent in one
//! request.
//!
//! 1. `options.rs` opens the input (`input/`) and finds its format (`detect/`).
//! 2. On a dedicated thread, `source.rs` runs the reader of that format, which is `lines/`,
//!    `objects.rs`, `table/`, `other_stores/` or `redis/`. The reader produces records (`record/`).
//! 3. `batcher/` groups the records into batches, and passes them through `reader_queue.rs`.
//! 4. Meanwhile, `sender/` sends the earlier batches. A small state file (`state/`) records which
//!    part of the input is known to be stored, so that an interrupted import can be resumed.

mod batch;
mod batcher;
mod detect;
mod dry_run;
mod format;
mod input;
mod json_reader;
mod lines;
mod objects;
mod options;
mod other_stores;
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
};

use anyhow::Context;
use kvstore_client::{Client, Lines};
use kvstore_storage::{Clock, SystemClock};

pub(crate) use self::batcher::losses::DataLosses;
use self::{
    batch::OnInvalid,
    batcher::{Batcher, BatcherSettings, key_prefix::KeyPrefix},
    lines::large_line_limit::LargeLineLimit,
    reader_queue::ReaderQueue,
    redis::{RedisDumpFormat, TargetServer},
    sender::main_loop::BatchSender,
    source::ImportSource,
    starting_point::StartingPoint,
};
pub use self::{
    format::ImportFormat,
    options::{ImportOptions, OpenedSource},
    redis::SourceChanges,
    rows::options::RowOptions,
    sender::{error::ImportBatchError, main_loop::ImportOutcome},
    state::ImportTotals,
};
use crate::{amount::ProgressAmount, frontend::Frontend, retry::OutageTracker};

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
        let batcher = self.batcher(sender, on_invalid, &source);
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
        let on_invalid = if self.skip_invalid { OnInvalid::Skip } else { OnInvalid::Stop };
        let mut batcher = self.batcher(sender, on_invalid, &source);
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
        let mut batch_sender =
            BatchSender::new(client, outage, on_invalid, state, file.clone(), progress, receipts);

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

    /// Reads the part of the input that an interrupted import has stored, without consuming it. The
    /// returned batcher knows its keys, which the rest of the input must not repeat.
    fn read_earlier_part(
        &self,
        source: &mut ImportSource,
        bytes: u64,
    ) -> anyhow::Result<Option<Batcher>> {
        if bytes == 0 || self.skip_invalid {
            return Ok(None);
        }
        let mut batcher = self.batcher(ReaderQueue::discarding(), OnInvalid::Skip, source);
        let ImportSource::Input(input, _) = source else { return Ok(None) };

        let parse_mode = Lines::Puts(SystemClock::default().now());
        let read = input.look_ahead(|reader| {
            let limit = LargeLineLimit::default();
            match lines::read(&mut reader.take(bytes), || parse_mode, &limit, &mut batcher) {
                Err(error) if error.is::<io::Error>() => Err(error),
                // Any other error means that the input has changed, which the caller checks next.
                _ => Ok(()),
            }
        });
        read.context("cannot search the stored lines for repeated keys; use --skip-invalid")?;
        Ok(Some(batcher))
    }

    fn batcher(
        &self,
        sender: ReaderQueue,
        on_invalid: OnInvalid,
        source: &ImportSource,
    ) -> Batcher {
        let read = source.bytes_read_counter();
        let bytes_read = Box::new(move || read.load(Ordering::Relaxed));

        // A Redis source needs no prefix here, because `RedisWriter` inserts `--prefix` after the
        // database prefix.
        let is_redis = !matches!(source, ImportSource::Input(..));
        let prefix = if is_redis { "" } else { self.rows.prefix() };

        let has_distinct_keys = matches!(
            source,
            ImportSource::Redis(..) | ImportSource::RedisDump(_, RedisDumpFormat::Rdb(_), _)
        );

        let settings = BatcherSettings {
            on_invalid,
            prefix: KeyPrefix(prefix.to_owned()),
            // A restore can write each key only once, so it treats a duplicate as invalid.
            last_duplicate_wins: !self.with_metadata,
            reports_repeated_keys: !has_distinct_keys,
            detects_documents: self.detects_documents,
        };
        Batcher::new(sender, settings, bytes_read)
    }
}
