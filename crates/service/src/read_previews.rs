//! Previews: the first bytes of the values of a page that was read without values.
//!
//! Values are read a part at a time and dropped at once, so a page of previews holds little memory. They are read by key, which every
//! backend does; one that changed since its header was read gets no preview, and the page stays one snapshot.

use bytes::Bytes;
use kvstore_storage::{Reservation, Reserved};
use kvstore_types::{
    Consistency, Entry, Key,
    limits::{PAGE_BYTES_MAX, PREVIEWED_VALUE_BYTES_LIMIT, READ_KEYS_MAX},
};

use crate::{Permission, ServiceError, Session, limits::PREVIEWS_READ_BYTES_MAX};

/// A page whose entries have the beginning of their value in its place.
#[derive(Debug)]
pub struct PreviewPage {
    /// The entries; `value` is `None` where there is no preview, and `header.value_len` is that of the whole value.
    pub entries: Vec<Entry>,
    /// The last key, where the byte limit of a page ended it before the end of the entries.
    pub truncated_after: Option<Key>,
    /// The previews' shares of the budget; to be kept until they are sent.
    pub reservations: Vec<Reservation>,
}

impl Session<'_> {
    /// Adds up to `bytes` of each value to entries that were read without values.
    ///
    /// # Errors
    /// No memory is left for the values, or the store failed.
    pub async fn read_previews(
        &self,
        mut entries: Vec<Entry>,
        bytes: usize,
        consistency: Consistency,
    ) -> Result<PreviewPage, ServiceError> {
        entries.iter().try_for_each(|entry| self.caller.check_key(Permission::Read, &entry.key))?;
        let fitting = count_within_limit(entries.iter(), PAGE_BYTES_MAX as u64);
        let is_truncated = fitting < entries.len();
        entries.truncate(fitting);
        let truncated_after =
            entries.last().filter(|_| is_truncated).map(|entry| entry.key.clone());

        let mut reservations = Vec::new();
        let mut small: Vec<_> = entries
            .iter_mut()
            .filter(|entry| entry.header.value_len < PREVIEWED_VALUE_BYTES_LIMIT)
            .collect();
        let mut rest = small.as_mut_slice();
        while !rest.is_empty() {
            let length = count_within_limit(
                rest.iter().take(READ_KEYS_MAX).map(|entry| &**entry),
                PREVIEWS_READ_BYTES_MAX,
            );
            let (part, later) = rest.split_at_mut(length);
            reservations.push(self.fill_previews(part, bytes, consistency).await?);
            rest = later;
        }
        Ok(PreviewPage { entries, truncated_after, reservations })
    }

    async fn fill_previews(
        &self,
        entries: &mut [&mut Entry],
        bytes: usize,
        consistency: Consistency,
    ) -> Result<Reservation, ServiceError> {
        let keys: Vec<_> = entries.iter().map(|entry| entry.key.clone()).collect();
        let Reserved { value: found, mut reservation } =
            self.store.read_many(&keys, consistency).await?;
        let mut preview_bytes = 0;
        for (entry, found) in entries.iter_mut().zip(found) {
            let Some(value) = found
                .filter(|found| found.header.revision == entry.header.revision)
                .and_then(|found| found.value)
            else {
                continue;
            };
            let preview = value.get(..bytes).unwrap_or(&value);
            preview_bytes += preview.len() as u64;
            // A copy: a slice would keep the whole value alive.
            entry.value = Some(Bytes::copy_from_slice(preview));
        }
        // Escapes can double a preview. Giving back can't fail.
        let _ = reservation.resize(reservation.bytes().min(2 * preview_bytes));
        Ok(reservation)
    }
}

/// How many entries it takes until the values to read for them reach a limit; one at least, if there is one.
fn count_within_limit<'a>(entries: impl Iterator<Item = &'a Entry>, limit: u64) -> usize {
    let mut total = 0;
    let within = |entry: &&Entry| {
        let is_below_limit = total < limit;
        total += Some(entry.header.value_len)
            .filter(|length| *length < PREVIEWED_VALUE_BYTES_LIMIT)
            .unwrap_or(0);
        is_below_limit
    };
    entries.take_while(within).count()
}
