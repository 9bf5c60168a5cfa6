//! Lists a range with a delimiter. Keys that continue after the next delimiter are grouped into one
//! common prefix, like files in a directory.
//!
//! Each common prefix is skipped with a single seek, regardless of how many keys it covers. A page
//! therefore takes several store reads and is not a consistent snapshot.
//!
//! For example, with the delimiter `/`, the keys `a/1`, `a/2` and `b` yield the common prefix `a/`
//! and the entry `b`.

use std::time::Instant;

use kvstore_storage::{Reservation, ReservedRead};
use kvstore_structures::{Permission, ServiceError, read_page};
use kvstore_types::{Consistency, Entry, Key, KeyFilter, Projection, RangeQuery};

use super::prefix_cursor::{common_prefix, cursor_after, expand_cursor};
use crate::Session;

/// The parameters of a listing with a delimiter.
#[derive(Debug, Clone)]
pub struct DelimitedQuery<'a> {
    /// The range to list. Its limit applies to the total of entries and common prefixes.
    pub scan: RangeQuery,
    /// The prefix of the range. Delimiters within it are ignored.
    pub prefix: &'a str,
    /// The string that ends a common prefix.
    pub delimiter: &'a str,
    /// Whether to return only the common prefixes and omit the entries.
    pub prefixes_only: bool,
}

/// One page of entries and common prefixes.
#[derive(Debug, Default)]
pub struct DelimitedPage {
    /// The entries that are not grouped under a common prefix.
    pub entries: Vec<Entry>,
    /// The common prefixes, each of which ends with the delimiter.
    pub prefixes: Vec<String>,
    /// The last key that was examined, if the range may contain more keys.
    pub next: Option<Key>,
    /// Whether expired fields of a hash were left out, so that the result must not be cached.
    pub omits_fields: bool,
    /// The page's memory reservations, which must be held until it has been sent.
    pub reservations: Vec<Reservation>,
}

impl DelimitedPage {
    /// Returns the number of results that count toward the limit.
    fn result_count(&self) -> usize {
        self.entries.len() + self.prefixes.len()
    }

    /// Adds entries until one of them has a common prefix, and adds that prefix instead. Returns
    /// the cursor that skips the prefix, or `None` if no entry had one.
    fn add_until_prefix(
        &mut self,
        entries: Vec<Entry>,
        query: &DelimitedQuery<'_>,
    ) -> Result<Option<Key>, ServiceError> {
        for entry in entries {
            if let Some(shared_prefix) = common_prefix(&entry.key, query.prefix, query.delimiter) {
                let cursor = cursor_after(shared_prefix, query.scan.reverse)?;
                self.prefixes.push(shared_prefix.to_owned());
                return Ok(Some(cursor));
            }

            // With `prefixes_only`, the store returns only keys that contain the delimiter. A key
            // such as `a/` still gets here, because nothing follows its delimiter, and is dropped.
            if !query.prefixes_only {
                self.entries.push(entry);
            }
        }
        Ok(None)
    }
}

impl Session<'_> {
    /// Reads one page of a listing with a delimiter.
    ///
    /// # Errors
    /// Fails if the memory budget is exhausted or the store fails.
    pub async fn read_delimited(
        &self,
        mut query: DelimitedQuery<'_>,
    ) -> Result<DelimitedPage, ServiceError> {
        let DelimitedQuery { prefix, delimiter, .. } = query;
        let RangeQuery { limit, reverse, .. } = query.scan;
        self.caller.check_range(Permission::Read, &query.scan.range)?;
        if query.prefixes_only {
            query.scan.filter = Some(KeyFilter::contains_behind(prefix, delimiter));
            query.scan.projection = Projection::Header;
        }

        let mut listing = DelimitedPage::default();
        let mut cursor = query.scan.after.take();
        let started = Instant::now();

        // Read only one key at first, because a common prefix is often followed by another, and any
        // keys read after a common prefix are discarded. The number of keys doubles after each read
        // that finds no common prefix.
        let mut keys_per_read = 1;
        loop {
            // A cursor that marks a common prefix expands to the last possible key under it.
            query.scan.after = cursor.map(|after| expand_cursor(after, prefix, delimiter, reverse));
            query.scan.limit = keys_per_read.min(limit - listing.result_count());
            let ReservedRead { value: page, reservation } =
                read_page(&*self.store, &query.scan, Consistency::Linearizable).await?;
            listing.reservations.push(reservation);

            let prefix_cursor = listing.add_until_prefix(page.entries, &query)?;
            keys_per_read = if prefix_cursor.is_some() { 1 } else { keys_per_read * 2 };
            cursor = prefix_cursor.or(page.next);

            let is_full = listing.result_count() >= limit;
            let is_out_of_time = started.elapsed() > self.limits().time.scan;
            if cursor.is_none() || is_full || is_out_of_time {
                break;
            }
        }

        self.finish_listing(listing, cursor, &query.scan).await
    }

    /// Sets the cursor of a listing, and builds the JSON object of each hash that is stored in
    /// several entries. If those objects make the page too large or too slow, it ends earlier, and
    /// the common prefixes after its new end are removed too.
    async fn finish_listing(
        &self,
        mut listing: DelimitedPage,
        next: Option<Key>,
        query: &RangeQuery,
    ) -> Result<DelimitedPage, ServiceError> {
        let consistency = Consistency::Linearizable;
        let assembled =
            self.assemble_documents(&mut listing.entries, query.projection, consistency).await?;

        if let Some(last) = &assembled.shortened_after {
            // A prefix equal to `last` stands for longer keys, which a reverse scan has passed.
            if query.reverse {
                listing.prefixes.retain(|prefix| prefix.as_str() >= last.as_str());
            } else {
                listing.prefixes.retain(|prefix| prefix.as_str() < last.as_str());
            }
        }
        listing.next = assembled.shortened_after.or(next);
        listing.omits_fields = assembled.omits_fields;
        Ok(listing)
    }
}
