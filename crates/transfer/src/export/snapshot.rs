//! Writes an export from one snapshot, which the server sends in a single response. Each part of that
//! response is written on a blocking thread while the next one arrives.
//!
//! A snapshot ends with its response. After a failure, the export therefore starts over with a new one,
//! unless it has already written to an output that cannot be emptied, such as a pipe.
//!
//! The server does not wait long for a client. If the output is slow, the rest of the response therefore
//! waits in a temporary file.

use std::{ops::Range, sync::Arc};

use anyhow::{Context, bail, ensure};
use kvstore_client::{Backoff, ClientError, ExportPart, ExportStream, RawExportPart};
use parking_lot::Mutex;
use tokio::{task::spawn_blocking, time::timeout};

use super::{
    chunk::UnresumableError,
    collection_pass::write_collections,
    columns::ExportColumns,
    deferred_keys::{DeferredItem, DeferredKeys},
    library_pass::write_library_codes,
    monitor::{ExportMonitor, RequestOutcome},
    options::ExportOptions,
    page_item::PageOrigin,
    paging::{PageFetcher, PassOutcome, WRITER_FAILED},
    partial_file::PartialFile,
    sink::ExportSink,
    state::ExportCheckpoint,
    target::{ChunkWriter, ExportTarget},
};
use crate::{
    frontend::MessageSink,
    limits::{EXPORT_OUTPUT_WAIT, EXPORT_READ_AHEAD_BYTES_MAX, EXPORT_SNAPSHOT_ATTEMPTS_MAX},
};

/// The status from a server that does not have the operation.
const NOT_FOUND: u16 = 404;
/// The status from a store whose shards have no common snapshot.
const NOT_IMPLEMENTED: u16 = 501;

const SLOW_OUTPUT: &str = "the output is read too slowly for the server, and the rest of the snapshot \
    does not fit into a temporary file of 2 GiB; export to a file, or use --allow-changes";

pub(super) struct SnapshotExport<'a> {
    pub(super) options: &'a ExportOptions,
    pub(super) target: ExportTarget,
    pub(super) checkpoint: Arc<Mutex<ExportCheckpoint>>,
    pub(super) partial_file: Option<&'a PartialFile>,
}

impl SnapshotExport<'_> {
    pub(super) async fn run(
        &self,
        fetcher: &mut PageFetcher<'_>,
        messages: &dyn MessageSink,
    ) -> anyhow::Result<PassOutcome> {
        fetcher.monitor.watch_signals()?;
        let mut backoff = Backoff::default();
        let mut attempts = 1;

        loop {
            let RequestOutcome::Finished(stream) = request_snapshot(fetcher).await? else {
                return Ok(PassOutcome::Interrupted);
            };
            let error = match self.write(fetcher, stream).await {
                Ok(outcome) => return Ok(outcome),
                Err(error) => error,
            };

            if attempts == EXPORT_SNAPSHOT_ATTEMPTS_MAX || !self.can_start_over() {
                return Err(error);
            }
            let failed_request = error.downcast_ref::<ClientError>();
            let delay =
                failed_request.and_then(|error| fetcher.outage.retry_delay(error, &mut backoff));
            let Some(delay) = delay else { return Err(error) };

            messages.show("the snapshot has ended, so the export starts over");
            self.partial_file.map_or(Ok(()), PartialFile::clear)?;
            *self.checkpoint.lock() = ExportCheckpoint::default();
            attempts += 1;
            tokio::time::sleep(delay).await;
        }
    }

    fn can_start_over(&self) -> bool {
        self.partial_file.is_some() || self.options.dry_run || self.checkpoint.lock().bytes == 0
    }

    async fn write(
        &self,
        fetcher: &mut PageFetcher<'_>,
        stream: ExportStream,
    ) -> anyhow::Result<PassOutcome> {
        let mut source = PartSource::new(Some(stream), DeferredKeys::temporary(None), 0);
        source.may_read_ahead = self.partial_file.is_none();
        let mut columns = None;

        // The header precedes all rows, so the parts wait in a file until all columns are known. CSV
        // defers nothing, so the sink does not use that file too.
        if self.options.columns {
            let spool = Spool { file: self.queue(), end: 0, columns: ExportColumns::default() };
            let (spool, outcome) = source.for_each(&mut fetcher.monitor, spool, Spool::add).await?;
            if outcome == PassOutcome::Interrupted {
                return Ok(outcome);
            }
            columns = Some(spool.columns.names().to_vec());
            source = PartSource::new(None, spool.file, spool.end);
        }

        let sink = ExportSink::new(
            ChunkWriter::new(self.target.try_clone()?, self.options.compression()),
            self.options.output_format(columns),
            Arc::clone(&self.checkpoint),
            self.queue(),
        );
        let writer = PartWriter { sink, libraries: Vec::new() };
        let (PartWriter { mut sink, libraries }, mut outcome) =
            source.for_each(&mut fetcher.monitor, writer, PartWriter::write).await?;

        if outcome == PassOutcome::Complete {
            (sink, outcome) = write_collections(fetcher, sink).await?;
        }
        if outcome == PassOutcome::Complete {
            let finishing = spawn_blocking(move || write_library_codes(sink, libraries)?.finish());
            finishing.await.context(WRITER_FAILED)??;
        }
        Ok(outcome)
    }

    fn queue(&self) -> DeferredKeys {
        DeferredKeys::temporary(self.partial_file.map(PartialFile::deferred_keys_path))
    }
}

/// Requests a snapshot, and retries while the server is unavailable.
async fn request_snapshot(
    fetcher: &mut PageFetcher<'_>,
) -> anyhow::Result<RequestOutcome<ExportStream>> {
    let PageFetcher { client, query, outage, monitor, .. } = fetcher;
    let request = async {
        let error = match outage.retry(|| client.export(query)).await {
            Ok(stream) => return Ok(stream),
            Err(error) => error,
        };

        let cause = match error.status() {
            Some(NOT_FOUND) => "it runs an earlier version",
            Some(NOT_IMPLEMENTED) => "the shards of its database have no common one",
            _ => return Err(error.into()),
        };
        bail!(UnresumableError(format!(
            "the server cannot export a snapshot, because {cause}; add --allow-changes, and pause the \
             programs that write to the range if the output must match a single moment"
        )))
    };
    monitor.run(request).await
}

/// The parts in a file, followed by those that the server has yet to send.
struct PartSource {
    file: DeferredKeys,
    unread: Range<u64>,
    /// `None` after the closing line.
    stream: Option<ExportStream>,
    /// Not set for a regular file, whose disk is only busy, and whose export can start over.
    may_read_ahead: bool,
}

impl PartSource {
    const fn new(stream: Option<ExportStream>, file: DeferredKeys, end: u64) -> Self {
        Self { file, unread: 0..end, stream, may_read_ahead: false }
    }

    /// Calls `write` for every part, on a blocking thread. No write is in progress when this returns.
    async fn for_each<S: Send + 'static>(
        &mut self,
        monitor: &mut ExportMonitor<'_>,
        state: S,
        write: fn(S, &RawExportPart) -> anyhow::Result<S>,
    ) -> anyhow::Result<(S, PassOutcome)> {
        let mut writing = spawn_blocking(move || Ok(state));
        loop {
            let mut received = monitor.run(self.next_part()).await;
            let written = match timeout(EXPORT_OUTPUT_WAIT, &mut writing).await {
                Ok(written) => written,
                Err(_) => {
                    if self.may_read_ahead
                        && let Ok(RequestOutcome::Finished(part)) = received
                    {
                        let reading = async { self.read_ahead().await.map(|()| part) };
                        received = monitor.run(reading).await;
                    }
                    writing.await
                }
            };
            let state: S = written.context(WRITER_FAILED)??;

            let part = match received? {
                RequestOutcome::Finished(Some(part)) => part,
                RequestOutcome::Finished(None) => return Ok((state, PassOutcome::Complete)),
                RequestOutcome::Interrupted => return Ok((state, PassOutcome::Interrupted)),
            };
            writing = spawn_blocking(move || write(state, &part));
        }
    }

    async fn next_part(&mut self) -> anyhow::Result<Option<RawExportPart>> {
        if self.unread.is_empty() {
            return self.receive().await;
        }

        let (DeferredItem::Lines(line), next_offset) = self.file.read(self.unread.start)? else {
            bail!("the temporary copy of the snapshot is corrupt");
        };
        self.unread.start = next_offset;
        Ok(Some(RawExportPart(line.into())))
    }

    async fn receive(&mut self) -> anyhow::Result<Option<RawExportPart>> {
        let Some(stream) = &mut self.stream else { return Ok(None) };
        let part = stream.next_part().await?;
        if part.is_none() {
            self.stream = None;
        }
        Ok(part)
    }

    /// Moves the rest of the response into the file.
    async fn read_ahead(&mut self) -> anyhow::Result<()> {
        while let Some(part) = self.receive().await? {
            ensure!(self.unread.end <= EXPORT_READ_AHEAD_BYTES_MAX, SLOW_OUTPUT);
            self.unread.end =
                self.file.write_lines(self.unread.end, &part.0).context(SLOW_OUTPUT)?;
        }
        Ok(())
    }
}

/// A copy of the parts that have arrived, and the columns of their documents.
struct Spool {
    file: DeferredKeys,
    end: u64,
    columns: ExportColumns,
}

impl Spool {
    fn add(mut self, part: &RawExportPart) -> anyhow::Result<Self> {
        match part.parse()? {
            ExportPart::Entries { page, .. } => self.columns = self.columns.add_page(&page)?,
            // A CSV export fails at the page that lists a large collection.
            ExportPart::Elements(_) => return Ok(self),
            ExportPart::Libraries(_) => {}
        }
        self.end = self.file.write_lines(self.end, &part.0)?;
        Ok(self)
    }
}

struct PartWriter {
    sink: ExportSink,
    /// The libraries follow the deferred lines.
    libraries: Vec<String>,
}

impl PartWriter {
    fn write(mut self, part: &RawExportPart) -> anyhow::Result<Self> {
        match part.parse()? {
            ExportPart::Entries { page, paged_hashes } => {
                let origin = PageOrigin::Snapshot { paged_hashes: &paged_hashes };
                self.sink = self.sink.write_page(&page, origin)?;
            }
            ExportPart::Elements(elements) => self.sink = self.sink.write_elements(elements)?,
            ExportPart::Libraries(codes) => self.libraries = codes,
        }
        Ok(self)
    }
}
