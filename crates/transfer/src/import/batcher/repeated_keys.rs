//! Detects keys that occur more than once in an input, in bounded memory.

use std::{
    cmp::Ordering,
    fs::File,
    hash::BuildHasher,
    io::{self, BufReader, BufWriter, Read, Seek, Write},
};

use foldhash::HashSet;
use kvstore_types::Key;

use crate::limits::IMPORT_KEYS_COMPARED_MAX;

/// Remembers the hashes of the first keys of an input, and the previous key. The hashes of later
/// keys go to a temporary file, which is searched at the end.
pub(super) struct RepeatedKeys {
    hashes: HashSet<u64>,
    hashes_max: usize,
    /// The hashes of the keys that may occur again.
    deleted: HashSet<u64>,
    previous: Option<Key>,
    /// Whether the keys have been in ascending order, in which case all repetitions are adjacent.
    is_sorted: bool,
    /// The number of hashes in `file`.
    spilled: u64,
    /// The temporary file, once it is needed. An error only matters if the keys are not sorted.
    file: Option<io::Result<BufWriter<File>>>,
}

impl Default for RepeatedKeys {
    fn default() -> Self {
        Self {
            hashes: HashSet::default(),
            hashes_max: IMPORT_KEYS_COMPARED_MAX,
            deleted: HashSet::default(),
            previous: None,
            is_sorted: true,
            spilled: 0,
            file: None,
        }
    }
}

impl RepeatedKeys {
    /// Records a key and returns whether it has occurred before.
    pub(super) fn is_repeated(&mut self, key: &Key) -> bool {
        if !self.deleted.is_empty() && self.deleted.remove(&hash(key)) {
            return false;
        }

        let previous = self.previous.replace(key.clone());
        let order = previous.map(|previous| previous.cmp(key));
        if order == Some(Ordering::Greater) {
            self.is_sorted = false;
        }

        if self.hashes.len() < self.hashes_max {
            let is_new = self.hashes.insert(hash(key));
            return !is_new;
        }

        let is_repeated = order == Some(Ordering::Equal) || self.hashes.contains(&hash(key));
        if !is_repeated {
            self.spill(hash(key));
        }
        is_repeated
    }

    /// Records that the input has deleted a key, so that its next occurrence loses nothing.
    pub(super) fn allow_repetition(&mut self, key: &Key) {
        if self.deleted.len() < self.hashes_max {
            self.deleted.insert(hash(key));
        }
    }

    /// Returns the number of repetitions that [`Self::is_repeated`] has not reported.
    pub(super) fn count_unnoticed(mut self) -> io::Result<u64> {
        let Some(file) = self.file else { return Ok(0) };
        if self.is_sorted {
            return Ok(0);
        }
        let mut file = BufReader::new(file?.into_inner()?);

        // Each pass compares as large a share of the hashes as fits in memory.
        let passes = self.spilled.div_ceil(self.hashes_max as u64);
        let mut repetitions = 0;
        for pass in 0..passes {
            self.hashes.clear();
            file.rewind()?;

            for _ in 0..self.spilled {
                let mut bytes = [0; size_of::<u64>()];
                file.read_exact(&mut bytes)?;
                let hash = u64::from_le_bytes(bytes);
                if hash % passes == pass && !self.hashes.insert(hash) {
                    repetitions += 1;
                }
            }
        }
        Ok(repetitions)
    }

    fn spill(&mut self, hash: u64) {
        self.spilled += 1;
        let file = self.file.get_or_insert_with(|| tempfile::tempfile().map(BufWriter::new));
        if let Ok(writer) = file
            && let Err(error) = writer.write_all(&hash.to_le_bytes())
        {
            *file = Err(error);
        }
    }
}

pub(super) fn hash(key: &Key) -> u64 {
    foldhash::quality::FixedState::with_seed(0).hash_one(key.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repetition_beyond_the_limit_is_found_at_once_or_at_the_end() {
        for (keys, repeated, unnoticed) in [
            ("abcdde", "d", 0),
            ("baca", "a", 0),
            ("bacdbc", "b", 1),
            ("abcdefghc", "", 1),
            ("zyxwvutsrq", "", 0),
            ("zyxwvutxwvutx", "", 6),
        ] {
            let mut seen = RepeatedKeys { hashes_max: 2, ..RepeatedKeys::default() };
            let found: String = keys
                .chars()
                .filter(|key| seen.is_repeated(&Key::new(&key.to_string()).expect("a key")))
                .collect();
            assert_eq!(seen.hashes.len(), 2);
            let count = seen.count_unnoticed().expect("a temporary file");
            assert_eq!((&*found, count), (repeated, unnoticed), "{keys}");
        }
    }
}
