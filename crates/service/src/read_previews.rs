//! Previews: the first bytes of the values of a page that was read without values.
//!
//! Values are read a part at a time and dropped at once, so a page of previews holds little memory. They are read by key, which every
//! backend does; one that changed since its header was read gets no preview, and the page stays one snapshot.

use bytes::Bytes;
use kvstore_storage::{Held, Reservation};
use kvstore_types::{
    Consistency, Entry, Key,
    limits::{PAGE_BYTES_MAX, PREVIEWED_VALUE_BYTES_LIMIT, READ_KEYS_MAX},
};

use crate::{Right, ServiceError, Session, limits::PREVIEWS_READ_BYTES_MAX};

/// A page whose entries have the beginning of their value in its place.
#[derive(Debug)]
pub struct PreviewsAnswer {
    /// The entries; `value` is `None` where there is no preview, and `header.value_len` is that of the whole value.
    pub entries: Vec<Entry>,
    /// The last key, where the byte limit of a page ended it before the end of the entries.
    pub cut_after: Option<Key>,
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
        read: Consistency,
    ) -> Result<PreviewsAnswer, ServiceError> {
        entries.iter().try_for_each(|entry| self.caller.check_key(Right::Read, &entry.key))?;
        let fitting = leading(entries.iter(), PAGE_BYTES_MAX as u64);
        let is_cut = fitting < entries.len();
        entries.truncate(fitting);
        let cut_after = entries.last().filter(|_| is_cut).map(|entry| entry.key.clone());

        let mut reservations = Vec::new();
        let mut small: Vec<_> = entries
            .iter_mut()
            .filter(|entry| entry.header.value_len < PREVIEWED_VALUE_BYTES_LIMIT)
            .collect();
        let mut rest = small.as_mut_slice();
        while !rest.is_empty() {
            let length = leading(
                rest.iter().take(READ_KEYS_MAX).map(|entry| &**entry),
                PREVIEWS_READ_BYTES_MAX,
            );
            let (part, later) = rest.split_at_mut(length);
            reservations.push(self.fill(part, bytes, read).await?);
            rest = later;
        }
        Ok(PreviewsAnswer { entries, cut_after, reservations })
    }

    async fn fill(
        &self,
        entries: &mut [&mut Entry],
        bytes: usize,
        read: Consistency,
    ) -> Result<Reservation, ServiceError> {
        let keys: Vec<_> = entries.iter().map(|entry| entry.key.clone()).collect();
        let Held { value: found, mut share } = self.store.read_many(&keys, read).await?;
        let mut kept = 0;
        for (entry, found) in entries.iter_mut().zip(found) {
            let Some(value) = found
                .filter(|found| found.header.revision == entry.header.revision)
                .and_then(|found| found.value)
            else {
                continue;
            };
            let beginning = value.get(..bytes).unwrap_or(&value);
            kept += beginning.len() as u64;
            // A copy: a slice would keep the whole value alive.
            entry.value = Some(Bytes::copy_from_slice(beginning));
        }
        // Escapes can double a preview. Giving back can't fail.
        let _ = share.set(share.bytes().min(2 * kept));
        Ok(share)
    }
}

/// How many entries it takes until the values to read for them reach a limit; one at least, if there is one.
fn leading<'a>(entries: impl Iterator<Item = &'a Entry>, limit: u64) -> usize {
    let mut total = 0;
    let within = |entry: &&Entry| {
        let has_room = total < limit;
        total += Some(entry.header.value_len)
            .filter(|length| *length < PREVIEWED_VALUE_BYTES_LIMIT)
            .unwrap_or(0);
        has_room
    };
    entries.take_while(within).count()
}
