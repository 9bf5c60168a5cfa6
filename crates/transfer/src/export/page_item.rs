//! Gives the sink one view of the items of a page, with or without metadata, and recognizes the
//! hashes that the server stores in pages.

use std::collections::HashSet;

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

/// How a page was read.
#[derive(Clone, Copy)]
pub(super) enum PageOrigin<'a> {
    /// Further requests must read the page's large collections, and find its paged hashes.
    Listing(&'a Client),
    /// The elements of the large collections arrive later.
    Snapshot { paged_hashes: &'a HashSet<String> },
}

/// Finds out whether the large JSON objects of one page are paged hashes. A paged hash is listed like
/// any JSON object, but the server stores its fields outside its entry.
pub(super) struct PagedHashDetector<'a> {
    origin: PageOrigin<'a>,
    /// Whether the format needs the answer, and no request for this page has failed.
    is_enabled: bool,
    /// An object with at most this many fields is exported as an ordinary document.
    ordinary_fields_max: usize,
}

impl<'a> PagedHashDetector<'a> {
    pub(super) const fn new(format: &ExportEntryFormat, origin: PageOrigin<'a>) -> Self {
        // An import has two ways to store a hash. A restore request keeps the metadata but cannot
        // create a paged hash, whereas append requests create a paged hash but lose the metadata.
        // An export with metadata therefore treats a hash as an ordinary document while the hash is
        // small enough for a later write to make it paged again. Without metadata, any large object
        // is checked.
        let has_metadata = matches!(format, ExportEntryFormat::WithMetadata);
        let ordinary_fields_max = if has_metadata { HASH_CONVERTED_FIELDS_MAX } else { 0 };

        Self {
            origin,
            is_enabled: !matches!(format, ExportEntryFormat::Csv(_) | ExportEntryFormat::Resp(_)),
            ordinary_fields_max,
        }
    }

    pub(super) const fn origin(&self) -> PageOrigin<'a> {
        self.origin
    }

    /// Returns whether `item`, whose NDJSON line is `line`, is a paged hash. This may block on a
    /// request.
    pub(super) fn is_paged(
        &mut self,
        item: &impl PageItem,
        line: &[u8],
    ) -> Result<bool, ClientError> {
        if !self.is_enabled || !self.is_large_object(line) {
            return Ok(false);
        }

        let key = item.parse_key()?;
        let client = match self.origin {
            PageOrigin::Snapshot { paged_hashes } => return Ok(paged_hashes.contains(key.as_str())),
            PageOrigin::Listing(client) => client,
        };

        // Only a collection has elements, so requesting a single one reveals how the key is stored.
        let first_element = client.read_elements(&key, None, 1);
        match Handle::current().block_on(first_element) {
            Ok(page) => Ok(page.is_some()),
            // The key holds a JSON document.
            Err(error) if error.status() == Some(409) => Ok(false),
            // The line contains the whole value even if it is not marked as paged, so the export
            // can continue. If the server is down, the request for the next page waits for it.
            Err(_) => {
                self.is_enabled = false;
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
