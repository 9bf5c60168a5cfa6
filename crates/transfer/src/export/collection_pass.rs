//! The last pass of an export, which writes the collections that the sink has queued.
//!
//! A *busy* key is a collection that changed during every attempt to read it. It goes to the end of
//! the queue, so the export writes all other keys before it fails, and a resumed export tries the
//! busy key again.

use anyhow::{Context, anyhow};
use kvstore_types::Key;
use tokio::task::spawn_blocking;

use super::{
    collection_lines::CollectionStatus,
    collections::CollectionReader,
    deferred_keys::DeferredItem,
    monitor::RequestOutcome,
    paging::{PageFetcher, PassOutcome, WRITER_FAILED},
    sink::ExportSink,
};
use crate::limits::EXPORT_COLLECTION_ATTEMPTS_MAX;

/// Writes all queued items. The sink moves to a blocking thread and back for each write.
pub(super) async fn write_collections(
    fetcher: &mut PageFetcher<'_>,
    mut sink: ExportSink,
) -> anyhow::Result<(ExportSink, PassOutcome)> {
    fetcher.monitor.watch_signals()?;
    let mut busy_keys = Vec::new();

    while let Some(item) = sink.next_deferred()? {
        match item {
            DeferredItem::Lines(lines) => {
                if fetcher.monitor.is_interrupted().await? {
                    return Ok((sink, PassOutcome::Interrupted));
                }
                let writing = spawn_blocking(move || sink.write_deferred_lines(lines));
                sink = writing.await.context(WRITER_FAILED)??;
            }
            DeferredItem::Key(key) => {
                let only_busy_keys_remain = busy_keys.first() == Some(&key);
                if only_busy_keys_remain {
                    return Err(busy_keys_error(&busy_keys));
                }

                let outcome;
                (sink, outcome) = write_collection(fetcher, sink, &key).await?;
                match outcome {
                    CollectionOutcome::Done => {}
                    CollectionOutcome::Busy => busy_keys.push(key),
                    CollectionOutcome::Interrupted => return Ok((sink, PassOutcome::Interrupted)),
                }
            }
        }
    }

    Ok((sink, PassOutcome::Complete))
}

enum CollectionOutcome {
    Done,
    /// The key has been queued again.
    Busy,
    Interrupted,
}

/// Reads and writes one collection, page by page.
async fn write_collection(
    fetcher: &mut PageFetcher<'_>,
    mut sink: ExportSink,
    key: &Key,
) -> anyhow::Result<(ExportSink, CollectionOutcome)> {
    let PageFetcher { client, outage, monitor, salvage, .. } = fetcher;
    let mut reader =
        CollectionReader::new(client, outage, key.clone(), sink.format(), salvage.as_ref());

    loop {
        let RequestOutcome::Finished(lines) = monitor.run(reader.next()).await? else {
            return Ok((sink, CollectionOutcome::Interrupted));
        };
        let status = lines.status;

        // Queue the key before the write below moves the checkpoint past it.
        if status == CollectionStatus::KeptChanging {
            sink.defer_key(key)?;
        }
        let writing = spawn_blocking(move || sink.write_collection(lines));
        sink = writing.await.context(WRITER_FAILED)??;

        match status {
            CollectionStatus::Unfinished => {}
            CollectionStatus::KeptChanging => return Ok((sink, CollectionOutcome::Busy)),
            CollectionStatus::Exported | CollectionStatus::Omitted => {
                return Ok((sink, CollectionOutcome::Done));
            }
        }
    }
}

fn busy_keys_error(keys: &[Key]) -> anyhow::Error {
    let names: Vec<_> = keys.iter().map(|key| format!("{key:?}")).collect();
    anyhow!(
        "{} changed during each of {EXPORT_COLLECTION_ATTEMPTS_MAX} attempts and could not be \
         exported, but all other keys were; pause the programs that write there, or export a \
         snapshot without --allow-changes",
        names.join(", ")
    )
}
