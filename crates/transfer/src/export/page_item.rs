//! Gives the sink one view of the items of a page, with or without metadata, and recognizes the
//! hashes that the server stores in pages.

use kvstore_client::{Client, ClientError, PageEntry, PageValue};
use kvstore_types::{Key, limits::HASH_CONVERTED_FIELDS_MAX};
use tokio::runtime::Handle;

use super::entry_format::ExportEntryFormat;
use crate::paged_hash::HashLine;

/// An entry of a page that can be exported.
pub(super) trait PageItem {
    /// Appends the item as an NDJSON line without its line break.
    fn write_line(&self, out: &mut Vec<u8>);

    fn parse_key(&self) -> Result<Key, ClientError>;
}

impl PageItem for PageEntry<'_> {
    fn write_line(&self, out: &mut Vec<u8>) {
        self.write(out);
    }

    fn parse_key(&self) -> Result<Key, ClientError> {
        self.key()
    }
}

impl PageItem for PageValue<'_> {
    fn write_line(&self, out: &mut Vec<u8>) {
        self.write(out);
    }

    fn parse_key(&self) -> Result<Key, ClientError> {
        self.key()
    }
}

/// Asks the server whether the large JSON objects of one page are paged hashes.
pub(super) struct PagedHashDetector {
    /// Whether the format needs the answer, and no request for this page has failed.
    asks_server: bool,
    /// An object with at most this many fields is exported as an ordinary document.
    ordinary_fields_max: usize,
}

impl PagedHashDetector {
    pub(super) const fn new(format: &ExportEntryFormat) -> Self {
        // A restore cannot create pages. It keeps the metadata of a hash unless the hash has too
        // many fields for a later write to convert it.
        let has_metadata = matches!(format, ExportEntryFormat::WithMetadata);
        Self {
            asks_server: !matches!(format, ExportEntryFormat::Csv(_) | ExportEntryFormat::Resp(_)),
            ordinary_fields_max: if has_metadata { HASH_CONVERTED_FIELDS_MAX } else { 0 },
        }
    }

    /// Returns whether `item`, whose NDJSON line is `line`, is a paged hash. This may block on a
    /// request.
    pub(super) fn is_paged(
        &mut self,
        client: &Client,
        item: &impl PageItem,
        line: &[u8],
    ) -> Result<bool, ClientError> {
        if !self.asks_server || !self.is_large_object(line) {
            return Ok(false);
        }

        let key = item.parse_key()?;
        match Handle::current().block_on(client.read_elements(&key, None, 1)) {
            Ok(page) => Ok(page.is_some()),
            // The key holds a JSON document.
            Err(error) if error.status() == Some(409) => Ok(false),
            // The line is complete either way, so an outage is left to the next listing.
            Err(_) => {
                self.asks_server = false;
                Ok(false)
            }
        }
    }

    fn is_large_object(&self, line: &[u8]) -> bool {
        // A line has more bytes than fields, so a short line need not be parsed.
        line.len() > self.ordinary_fields_max
            && HashLine::parse(line).is_some_and(|hash| hash.value.len() > self.ordinary_fields_max)
    }
}
