//! What the log has and RocksDB does not have yet. A key that changed several times in it is written once.

use std::{collections::BTreeMap, sync::Arc};

use kvstore_types::Key;

use super::entry_cache::Known;
use crate::{
    log::commit_record::{CommitRecord, KeyChange, RequestChange, Stored},
    rocksdb::layout::Tip,
};

/// What a change takes beside its key and value, about.
const CHANGE_OVERHEAD_BYTES: usize = 200;

/// What keys have now, by their order.
pub(crate) type Latest = BTreeMap<Key, Arc<Known>>;

/// What records of the log changed, one after the other.
#[derive(Default)]
pub(crate) struct Dirty {
    /// In the order of the records.
    keys: Vec<DirtyKey>,
    pub(crate) requests: Vec<RequestChange>,
    pub(crate) meta: Vec<(String, Vec<u8>)>,
    /// Where the state stands with them; `None` where there is no record.
    pub(crate) tip: Option<Tip>,
    /// The memory that they take, about.
    pub(crate) bytes: usize,
}

/// What became of a key.
pub(crate) struct DirtyKey {
    pub(crate) key: Key,
    /// What RocksDB has of it, if this is its first change.
    pub(crate) before: Option<Stored>,
    pub(crate) now: Arc<Known>,
}

impl Dirty {
    /// Adds what a record changed beside the keys.
    pub(crate) fn add_record(&mut self, record: &CommitRecord, tip: Tip) {
        self.keys.reserve(record.keys.len());
        self.requests.extend_from_slice(&record.requests);
        self.meta.extend_from_slice(&record.meta);
        self.bytes += CHANGE_OVERHEAD_BYTES * (1 + record.requests.len());
        self.tip = Some(tip);
    }

    /// Adds the next change of a key.
    pub(crate) fn add_key(&mut self, KeyChange { key, before, .. }: &KeyChange, now: Arc<Known>) {
        let value = now.entry.as_ref().map_or(0, |cached| cached.value.len());
        self.bytes += CHANGE_OVERHEAD_BYTES + key.as_bytes().len() + value;
        self.keys.push(DirtyKey { key: key.clone(), before: *before, now });
    }

    /// The first and the last change of each key, in the order of the keys.
    pub(crate) fn by_key(&self) -> Vec<(&DirtyKey, &DirtyKey)> {
        // Keys often begin alike. Mostly the eight bytes behind that tell them apart, and comparing numbers follows no pointer.
        let common = self.common_prefix_len();
        let mut changes: Vec<_> = self.keys.iter().map(|change| (number_at(change.key.as_bytes(), common), change)).collect();
        changes.sort_by(|(one_number, one), (other_number, other)| one_number.cmp(other_number).then_with(|| one.key.cmp(&other.key)));
        let same = |(one_number, one): &(u64, &DirtyKey), (other_number, other): &(u64, &DirtyKey)| {
            one_number == other_number && one.key == other.key
        };
        changes.chunk_by(same).filter_map(|of_key| Some((of_key.first()?.1, of_key.last()?.1))).collect()
    }

    /// Keys with what need not stay in memory once it is written.
    pub(crate) fn passing(&self) -> impl Iterator<Item = (&Key, &Arc<Known>)> {
        self.keys.iter().filter(|change| change.now.is_passing()).map(|change| (&change.key, &change.now))
    }

    /// What the keys have now.
    fn add_to(&self, latest: &mut Latest) {
        latest.extend(self.keys.iter().map(|change| (change.key.clone(), Arc::clone(&change.now))));
    }

    /// How many bytes all keys begin with.
    fn common_prefix_len(&self) -> usize {
        let mut keys = self.keys.iter().map(|change| change.key.as_bytes());
        let mut common = keys.next().unwrap_or_default();
        for key in keys {
            while !key.starts_with(common) {
                common = common.split_last().map_or(&[], |(_, rest)| rest);
            }
        }
        common.len()
    }
}

/// How much waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fill {
    Room,
    Full,
    /// As much waits again as is being written.
    Behind,
}

/// What waits to be written.
#[derive(Default)]
pub(crate) struct DirtyQueue {
    /// What a write that is under way, or failed, has taken.
    taken: Option<Arc<Dirty>>,
    pub(crate) next: Dirty,
}

impl DirtyQueue {
    pub(crate) fn fill(&self, bytes_max: usize) -> Fill {
        match &self.taken {
            _ if self.next.bytes < bytes_max => Fill::Room,
            None => Fill::Full,
            Some(_) => Fill::Behind,
        }
    }

    /// What is being written, or could not be.
    pub(crate) fn taken(&mut self) -> Option<Arc<Dirty>> {
        self.taken.clone()
    }

    /// What is to be written next. It stays here until `written`.
    pub(crate) fn take(&mut self) -> Option<Arc<Dirty>> {
        if self.taken.is_none() && self.next.tip.is_some() {
            self.taken = Some(Arc::new(std::mem::take(&mut self.next)));
        }
        self.taken.clone()
    }

    /// What was taken is in RocksDB.
    pub(crate) fn written(&mut self) {
        self.taken = None;
    }

    /// What the keys have now that changed.
    pub(crate) fn latest(&self) -> Latest {
        let mut latest = Latest::new();
        for dirty in self.taken.as_deref().into_iter().chain([&self.next]) {
            dirty.add_to(&mut latest);
        }
        latest
    }

    /// The last value that was carried under a name.
    pub(crate) fn meta(&self, name: &str) -> Option<&[u8]> {
        let mut carried = self.taken.iter().flat_map(|taken| &taken.meta).chain(&self.next.meta);
        carried.rfind(|(of, _)| of == name).map(|(_, value)| value.as_slice())
    }
}

/// The eight bytes of a key from a place on, as a number that sorts as they do. Behind the key's end are zeros.
fn number_at(key: &[u8], place: usize) -> u64 {
    let mut bytes = [0; 8];
    bytes.iter_mut().zip(key.iter().skip(place)).for_each(|(to, from)| *to = *from);
    u64::from_be_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use kvstore_types::Revision;

    use super::*;
    use crate::log::commit_record::After;

    #[test]
    fn keys_are_sorted_and_each_is_written_once() {
        let behind = ["", "a", "b", "ab", "12345678", "123456789", "12345678é", "1234567", "12345679", "é", "ab"];
        for prefix in ["", "user:", "a prefix of more than eight bytes/"] {
            let mut dirty = Dirty::default();
            let keys = behind.iter().filter_map(|end| Key::new(&format!("{prefix}{end}")).ok());
            for (place, key) in keys.enumerate() {
                let before = Some(Stored { revision: Revision(place as u64), expires_at: None, is_out_of_line: false });
                dirty.add_key(&KeyChange { key, before, after: After::Expired }, Arc::default());
            }
            let mut sorted: Vec<_> = dirty.keys.iter().map(|change| change.key.clone()).collect();
            sorted.sort();
            sorted.dedup();
            let found = dirty.by_key();
            assert_eq!(found.iter().map(|(_, last)| last.key.clone()).collect::<Vec<_>>(), sorted, "keys behind {prefix:?}");
            let of = |name: &str| found.iter().find(|(first, _)| first.key.as_str() == format!("{prefix}{name}"));
            let revisions = of("ab").map(|(first, last)| first.before.zip(last.before).map(|(one, other)| (one.revision, other.revision)));
            assert!(
                matches!(revisions, Some(Some((first, last))) if first < last),
                "the first and the last change of a key: {revisions:?}"
            );
        }
    }
}
