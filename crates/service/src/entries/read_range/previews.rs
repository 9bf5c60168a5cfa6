//! Adds previews, the first bytes of each value, to a page that was read without values.
//!
//! Values are read in small groups and dropped immediately, so a page of previews needs little
//! memory. They are read by key because every backend supports that. A value that has changed since
//! its header was read gets no preview, so the page remains a consistent snapshot.

use bytes::Bytes;
use kvstore_storage::{Reservation, ReservedRead};
use kvstore_structures::{CollectionSize, Permission, ServiceError};
use kvstore_types::{
    Consistency, Entry, Key,
    limits::{PAGE_BYTES_MAX, PREVIEWED_VALUE_BYTES_LIMIT, READ_KEYS_MAX},
};

use crate::{Session, collections::is_hash_head, limits::PREVIEWS_READ_BYTES_MAX};

/// A page whose entries contain previews instead of their full values.
#[derive(Debug)]
pub struct PreviewPage {
    /// The entries. `value` is `None` if there is no preview, and `header.value_len` is the length
    /// of the full value.
    pub entries: Vec<Entry>,
    /// The last key, if the page was truncated to stay within the byte limit.
    pub truncated_after: Option<Key>,
    /// The memory reservations for the previews, which must be held until they have been sent.
    pub reservations: Vec<Reservation>,
}

impl Session<'_> {
    /// Adds the first `bytes` bytes of each value to entries that were read without values.
    ///
    /// # Errors
    /// Fails if the memory budget is exhausted or the store fails.
    pub async fn read_previews(
        &self,
        mut entries: Vec<Entry>,
        bytes: usize,
        consistency: Consistency,
    ) -> Result<PreviewPage, ServiceError> {
        entries.iter().try_for_each(|entry| self.caller.check_key(Permission::Read, &entry.key))?;

        let mut truncated_after = None;
        let fitting = count_within_limit(entries.iter(), PAGE_BYTES_MAX as u64);
        if fitting < entries.len() {
            entries.truncate(fitting);
            truncated_after = entries.last().map(|entry| entry.key.clone());
        }

        let mut reservations = Vec::new();
        let mut previewable: Vec<_> =
            entries.iter_mut().filter(|entry| is_previewable(entry)).collect();
        let mut unread = previewable.as_mut_slice();
        while !unread.is_empty() {
            let candidates = unread.iter().take(READ_KEYS_MAX).map(|entry| &**entry);
            let group_length = count_within_limit(candidates, PREVIEWS_READ_BYTES_MAX);
            let (group, later) = unread.split_at_mut(group_length);
            reservations.push(self.fill_previews(group, bytes, consistency).await?);
            unread = later;
        }

        Ok(PreviewPage { entries, truncated_after, reservations })
    }

    /// Reads one group of values, stores their previews in `entries`, and returns their
    /// reservation.
    async fn fill_previews(
        &self,
        entries: &mut [&mut Entry],
        bytes: usize,
        consistency: Consistency,
    ) -> Result<Reservation, ServiceError> {
        let keys: Vec<_> = entries.iter().map(|entry| entry.key.clone()).collect();
        let ReservedRead { value: current_entries, mut reservation } =
            self.store.read_many(&keys, consistency).await?;

        let mut preview_bytes = 0;
        for (entry, current) in entries.iter_mut().zip(current_entries) {
            let unchanged =
                current.filter(|current| current.header.revision == entry.header.revision);
            let full_entry = match unchanged {
                // The fields of a large hash are stored separately, and must be assembled.
                Some(head) if is_hash_head(&head) => {
                    Box::pin(self.live_document_if_unchanged(head, consistency)).await?
                }
                other => other,
            };

            if let Some(full_entry) = full_entry {
                preview_bytes += set_preview(entry, full_entry, bytes);
            }
        }

        // Escaping a preview in the response can double its size. Shrinking a reservation cannot
        // fail.
        let _ = reservation.resize(reservation.bytes().min(2 * preview_bytes));
        Ok(reservation)
    }
}

/// Gives `entry` the first `bytes` bytes of the value of `full_entry`, and returns their number.
fn set_preview(entry: &mut Entry, full_entry: Entry, bytes: usize) -> u64 {
    // The header of a paged collection does not count its elements, which are stored separately.
    if let Some(size) = CollectionSize::of_entry(&full_entry)
        && size.is_paged
    {
        entry.header.value_len = entry.header.value_len.max(size.bytes);
    }

    let Some(value) = full_entry.value else { return 0 };
    let preview = value.get(..bytes).unwrap_or(&value);
    // Copy the bytes, because a slice would keep the whole value in memory.
    entry.value = Some(Bytes::copy_from_slice(preview));
    preview.len() as u64
}

/// Counts leading entries up to and including the one at which their previewable values reach
/// `limit` bytes in total. The result is at least 1 unless `entries` is empty.
fn count_within_limit<'a>(entries: impl Iterator<Item = &'a Entry>, limit: u64) -> usize {
    let mut total = 0;
    let mut count = 0;
    for entry in entries {
        if total >= limit {
            break;
        }
        if is_previewable(entry) {
            total += entry.header.value_len;
        }
        count += 1;
    }
    count
}

const fn is_previewable(entry: &Entry) -> bool {
    entry.header.value_len < PREVIEWED_VALUE_BYTES_LIMIT
}
