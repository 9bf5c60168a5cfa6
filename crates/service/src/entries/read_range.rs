//! Reads one page of a key range.

pub(crate) mod delimited;
pub(crate) mod page;
pub(crate) mod previews;

use bytes::Bytes;
use kvstore_storage::{Reservation, ReservedRead};
use kvstore_types::{Consistency, Key, Page, Projection, RangeQuery};

use self::page::read_page;
use crate::{
    Permission, Service, ServiceError, Session,
    collections::{FieldTtlListing, has_field_ttls},
    limits::PAGE_NAME_BYTES_MAX,
    redis::long_names::read_names,
};

/// A page and its memory reservation.
#[derive(Debug)]
pub struct ReadRangeResult {
    /// The page. Its `applied` revision is reported to the client for a stale read.
    pub page: Page,
    /// The page's memory reservation, which must be held until it has been sent.
    pub reservation: Reservation,
}

impl Session<'_> {
    /// Reads one page of a key range.
    ///
    /// # Errors
    /// Fails if the memory budget is exhausted or the store fails.
    pub async fn read_range(
        &self,
        scan: &RangeQuery,
        consistency: Consistency,
    ) -> Result<ReadRangeResult, ServiceError> {
        self.read_range_as(scan, consistency, FieldTtlListing::Object).await
    }

    /// Like [`Self::read_range`], but lists a hash with field TTLs as a collection instead of as a
    /// JSON object. Also returns the key of the first such hash.
    ///
    /// # Errors
    /// Fails if the memory budget is exhausted or the store fails.
    pub async fn read_range_with_field_ttls(
        &self,
        scan: &RangeQuery,
        consistency: Consistency,
    ) -> Result<(ReadRangeResult, Option<Key>), ServiceError> {
        let mut read = self.read_range_as(scan, consistency, FieldTtlListing::Head).await?;

        let first_hash = read.page.entries.iter().find(|entry| {
            entry.value.as_ref().is_some_and(|head| has_field_ttls(entry.media_type.as_ref(), head))
        });
        let first_key = first_hash.map(|entry| entry.key.clone());

        // `FieldTtlListing::Head` gives such a hash its head as the value whatever the projection,
        // which the search above relies on. A listing of headers must not return those values.
        if scan.projection == Projection::Header {
            for entry in &mut read.page.entries {
                entry.value = None;
            }
        }
        Ok((read, first_key))
    }

    async fn read_range_as(
        &self,
        scan: &RangeQuery,
        consistency: Consistency,
        form: FieldTtlListing,
    ) -> Result<ReadRangeResult, ServiceError> {
        self.caller.check_range(Permission::Read, &scan.range)?;

        let ReservedRead { value: mut page, reservation } =
            read_page(&*self.store, scan, consistency).await?;

        // A large hash is stored as a head and separate fields. Assembling the fields can reach the
        // page's size or time limit, and `shortened_after` is then the last key that was covered.
        let shortened_after =
            self.assemble_hashes(&mut page.entries, scan.projection, consistency, form).await?;
        page.next = shortened_after.or(page.next);
        Ok(ReadRangeResult { page, reservation })
    }

    /// Returns the original Redis names of the keys on a page. If the names are large, this shortens
    /// the page.
    ///
    /// # Errors
    /// Fails if the memory budget is exhausted or the store fails.
    pub async fn names_on_page(&self, page: &mut Page) -> Result<Vec<(Key, Bytes)>, ServiceError> {
        let keys: Vec<Key> = page.entries.iter().map(|entry| entry.key.clone()).collect();
        let mut names = Vec::new();
        let mut bytes = 0;
        let mut examined_count = 0;

        while examined_count < keys.len() {
            // One read may cover only the first few of the remaining keys.
            let (_, remaining) = keys.split_at(examined_count);
            let found = self.original_names(remaining).await?;

            for (key, name) in remaining.iter().zip(found) {
                examined_count += 1;
                let Some(name) = name else { continue };
                bytes += name.len();
                names.push((key.clone(), name));

                if bytes >= PAGE_NAME_BYTES_MAX && examined_count < keys.len() {
                    page.entries.truncate(examined_count);
                    page.next = Some(key.clone());
                    return Ok(names);
                }
            }
        }
        Ok(names)
    }
}

impl Service {
    /// Returns the original Redis names of a leading part of `keys`, which has at least one key. A
    /// Redis name that is too long for a key is shortened, and the original is stored in a separate
    /// record. The result is `None` for a key without such a record. This checks no permissions.
    ///
    /// # Errors
    /// Fails if the memory budget is exhausted or the store fails.
    pub async fn original_names(&self, keys: &[Key]) -> Result<Vec<Option<Bytes>>, ServiceError> {
        // In a store with one order for all writes, a node that has returned a key has also applied
        // the key's name record. The caller has read the keys here, so a stale read is sufficient.
        let is_local = self.store.capabilities().store_wide_order;
        let consistency = if is_local { Consistency::Stale } else { Consistency::Linearizable };
        Ok(read_names(&*self.store, keys, consistency).await?)
    }
}
