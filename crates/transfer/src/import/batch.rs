//! The batches and other messages that the reader thread of an import passes to the sender.

use kvstore_client::EncodedItems;
use tokio::sync::oneshot;

use super::{
    record::append::AppendRequest,
    state::{ImportTotals, InputRange},
};
use crate::limits::{IMPORT_SMALL_BATCH_BYTES_MAX, IMPORT_SMALL_BATCH_GROUP_RECORDS_MAX};

/// A group of items that is sent in one request.
#[derive(Debug)]
pub(super) struct ImportBatch {
    pub(super) items: EncodedItems,
    /// The request for a line that appends to a collection. Such a line is a separate batch,
    /// which has no items.
    pub(super) append: Option<Box<AppendRequest>>,
    /// The source code of consecutive libraries of Redis functions, which are a separate batch too.
    pub(super) libraries: Vec<String>,
    /// The unit of the input for messages: "line", "item" or "row".
    pub(super) unit: &'static str,
    /// The line number of each item.
    pub(super) lines: Vec<u64>,
    /// The hashes of the keys. Batches that share a key are never in flight at the same time.
    pub(super) keys: Vec<u64>,
    /// The range of the input that this batch covers.
    pub(super) range: InputRange,
    /// The running totals at the end of that range.
    pub(super) totals: ImportTotals,
    /// The number of bytes that had been read from the input file when the batch was completed.
    pub(super) bytes_read: u64,
}

impl ImportBatch {
    /// Returns the size of the items or elements as JSON.
    pub(super) fn bytes(&self) -> usize {
        match &self.append {
            Some(append) => append.arrays.iter().map(|array| array.get().len()).sum(),
            None => self.items.bytes(),
        }
    }

    /// Returns whether only a few such batches may be queued or in flight.
    pub(super) fn is_large(&self) -> bool {
        let group_records = self.append.as_ref().map_or(0, |append| append.options.groups.len());
        !self.libraries.is_empty()
            || group_records > IMPORT_SMALL_BATCH_GROUP_RECORDS_MAX
            || self.bytes() > IMPORT_SMALL_BATCH_BYTES_MAX
    }
}

/// A message from the reader thread.
#[derive(Debug)]
pub(super) enum ReaderMessage {
    ImportBatch(Box<ImportBatch>),
    /// A line that cannot be stored.
    Invalid {
        location: String,
        reason: String,
    },
    /// A notice for the user.
    Note(String),
    /// Asks for a reply once all earlier batches are stored.
    Barrier(oneshot::Sender<()>),
    /// The source was read completely, or reading failed.
    End(anyhow::Result<ImportTotals>),
}

/// How to handle an invalid line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OnInvalid {
    Stop,
    Skip,
    /// Continue, although the real import would stop. A dry run uses this to find all errors.
    Report,
}
