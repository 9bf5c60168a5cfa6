//! The data of a memory engine and the operations on it.

use std::{collections::BTreeMap, convert::Infallible, ops::Bound};

use bytes::Bytes;
use kvstore_storage::{EngineError, Position, ResponseReservation};
use kvstore_types::{
    Change, Entry, Evaluation, Header, Key, Outcome, Page, Projection, RangeQuery, Revision,
    Timestamp, Value, WriteBatch, evaluate, next_stamp,
};

use super::records::IdempotencyRecords;
use crate::engine::revisions::unused_revision;

#[derive(Debug, Default)]
pub(super) struct MemoryContents {
    pub(super) position: Position,
    /// The revision after the latest restore batch or restart, or 0. The write that follows it jumps
    /// ahead.
    pub(super) jumps_after: Revision,
    pub(super) entries: BTreeMap<Key, (Header, Value)>,
    pub(super) records: IdempotencyRecords,
    pub(super) meta: BTreeMap<String, Bytes>,
}

impl MemoryContents {
    pub(super) fn headers(&self, batch: &WriteBatch) -> Vec<Option<Header>> {
        batch.items().iter().map(|item| self.header(&item.key)).collect()
    }

    pub(super) fn header(&self, key: &Key) -> Option<Header> {
        self.entries.get(key).map(|(header, _)| *header)
    }

    pub(super) fn apply(&mut self, batch: &WriteBatch, proposed_stamp: Timestamp) -> Outcome {
        let last = self.position.revision;
        let is_first = last == self.jumps_after;
        let revision = if is_first { unused_revision(last, proposed_stamp) } else { last.next() };
        let stamp = next_stamp(self.position.stamp, proposed_stamp);

        let current = self.headers(batch);
        let current_record = batch.idempotency().and_then(|(key, _)| self.records.get(key));
        let Ok(Evaluation { outcome, changes, record: new_record }) = evaluate(
            batch,
            &current,
            |key| Ok::<_, Infallible>(self.value(key)),
            current_record,
            revision,
            stamp,
        );
        if changes.is_empty() && new_record.is_none() {
            return outcome;
        }

        self.position = Position { revision, stamp };
        for change in changes {
            self.apply_change(change);
        }
        if let Some((key, _)) = batch.idempotency()
            && let Some(new_record) = new_record
        {
            self.records.insert(key.clone(), new_record);
        }
        outcome
    }

    /// Returns the value of a key, which is empty if the key is missing.
    fn value(&self, key: &Key) -> Value {
        self.entries.get(key).map(|(_, value)| value.clone()).unwrap_or_default()
    }

    fn apply_change(&mut self, Change { item, after, .. }: Change<'_>) {
        let Some((header, value)) = after else {
            self.entries.remove(&item.key);
            return;
        };

        // Copy the value, because the request's buffer holds a reservation in the memory budget.
        let bytes = Bytes::copy_from_slice(&value.bytes);
        let value = Value::from_stored(bytes, value.media_type.clone());
        self.entries.insert(item.key.clone(), (header, value));
    }

    pub(super) fn get(&self, key: &Key, projection: Projection, now: Timestamp) -> Option<Entry> {
        let (header, value) = self.entries.get(key)?;
        header.is_live(now).then(|| to_entry(key, header, value, projection))
    }

    pub(super) fn read_range(
        &self,
        scan: &RangeQuery,
        now: Timestamp,
        reservation: &mut ResponseReservation,
    ) -> Result<Page, EngineError> {
        let (low, high) = match &scan.after {
            None => (Bound::Unbounded, Bound::Unbounded),
            Some(after) if scan.reverse => (Bound::Unbounded, Bound::Excluded(after)),
            Some(after) => (Bound::Excluded(after), Bound::Unbounded),
        };
        let span =
            self.entries.range::<Key, _>((low, high)).filter(|(key, _)| scan.range.contains(key));

        if scan.reverse {
            self.page(span.rev(), scan, now, reservation)
        } else {
            self.page(span, scan, now, reservation)
        }
    }

    /// Examines records in order until the page is full. A full page has a `next` only if another
    /// record follows in the range.
    fn page<'a>(
        &self,
        span: impl Iterator<Item = (&'a Key, &'a (Header, Value))>,
        scan: &RangeQuery,
        now: Timestamp,
        reservation: &mut ResponseReservation,
    ) -> Result<Page, EngineError> {
        let mut page = Page { applied: self.position.revision, ..Page::default() };
        let mut last = None;

        for (examined, (key, (header, value))) in span.enumerate() {
            if page.entries.len() >= scan.limit || examined >= scan.records_max() {
                page.next = last;
                break;
            }

            if header.is_live(now) && scan.selects(key.as_str()) {
                let entry = to_entry(key, header, value, scan.projection);
                let fits = reservation.reserve_for_page(key, value_len(&entry))?;
                if !fits {
                    page.next = last;
                    break;
                }
                page.entries.push(entry);
            }

            last = Some(key.clone());
        }
        Ok(page)
    }
}

fn to_entry(key: &Key, header: &Header, value: &Value, projection: Projection) -> Entry {
    Entry {
        key: key.clone(),
        header: *header,
        media_type: value.media_type.clone(),
        value: (projection == Projection::Full).then(|| value.bytes.clone()),
    }
}

pub(super) fn value_len(entry: &Entry) -> u64 {
    entry.value.as_ref().map_or(0, |value| value.len() as u64)
}
