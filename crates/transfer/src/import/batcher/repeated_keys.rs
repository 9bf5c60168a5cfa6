//! Detects keys that occur more than once in an input, in bounded memory.

use std::{
    cmp::Ordering,
    fs::File,
    hash::BuildHasher,
    io::{self, BufReader, BufWriter, Read, Seek, Write},
};

use foldhash::{HashMap, HashSet};
use kvstore_types::Key;

use crate::limits::IMPORT_KEYS_COMPARED_MAX;

/// A hash of all that a line stores under its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Contents(u64);

impl Contents {
    pub(super) const EXPIRED: Self = Self(0);

    pub(super) fn of_item(json: &[u8]) -> Self {
        Self(hash_bytes(json))
    }

    /// The first line of a collection does not show its contents, so it equals no other line.
    pub(super) const fn of_collection(line: u64) -> Self {
        Self(line)
    }
}

/// How a line relates to the latest earlier line with its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Repetition {
    None,
    Same,
    Different,
}

impl Repetition {
    fn between(earlier: Option<Contents>, later: Contents) -> Self {
        match earlier {
            None => Self::None,
            Some(earlier) if earlier == later => Self::Same,
            Some(_) => Self::Different,
        }
    }
}

/// Remembers the hashes of the first keys of an input, and the previous key. The hashes of later
/// keys go to a temporary file, which is searched at the end.
pub(super) struct RepeatedKeys {
    hashes: HashMap<u64, Contents>,
    hashes_max: usize,
    /// The hashes of the keys that may occur again.
    deleted: HashSet<u64>,
    previous: Option<(Key, Contents)>,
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
            hashes: HashMap::default(),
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
    /// Records a line, and compares it with the earlier ones.
    pub(super) fn record(&mut self, key: &Key, contents: Contents) -> Repetition {
        let key_hash = hash(key);
        let was_deleted = !self.deleted.is_empty() && self.deleted.remove(&key_hash);

        let mut earlier = None;
        if let Some((previous, its_contents)) = self.previous.replace((key.clone(), contents)) {
            match previous.cmp(key) {
                Ordering::Less => {}
                Ordering::Equal => earlier = Some(its_contents),
                Ordering::Greater => self.is_sorted = false,
            }
        }

        if self.hashes.len() < self.hashes_max {
            earlier = self.hashes.insert(key_hash, contents);
        } else if let Some(remembered) = self.hashes.get_mut(&key_hash) {
            earlier = Some(std::mem::replace(remembered, contents));
        } else if earlier.is_none() && !was_deleted {
            self.spill(key_hash, contents);
        }

        if was_deleted { Repetition::None } else { Repetition::between(earlier, contents) }
    }

    /// Records that the input has deleted a key, so that its next occurrence loses nothing.
    pub(super) fn allow_repetition(&mut self, key: &Key) {
        if self.deleted.len() < self.hashes_max {
            self.deleted.insert(hash(key));
        }
    }

    /// Returns the number of different repetitions that [`Self::record`] has not reported.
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
                let key_hash = read_hash(&mut file)?;
                let contents = Contents(read_hash(&mut file)?);
                if key_hash % passes != pass {
                    continue;
                }

                let earlier = self.hashes.insert(key_hash, contents);
                if Repetition::between(earlier, contents) == Repetition::Different {
                    repetitions += 1;
                }
            }
        }
        Ok(repetitions)
    }

    fn spill(&mut self, key_hash: u64, Contents(contents): Contents) {
        self.spilled += 1;
        let file = self.file.get_or_insert_with(|| tempfile::tempfile().map(BufWriter::new));
        if let Ok(writer) = file
            && let Err(error) =
                writer.write_all([key_hash, contents].map(u64::to_le_bytes).as_flattened())
        {
            *file = Err(error);
        }
    }
}

pub(super) fn hash(key: &Key) -> u64 {
    hash_bytes(key.as_bytes())
}

fn hash_bytes(bytes: &[u8]) -> u64 {
    foldhash::quality::FixedState::with_seed(0).hash_one(bytes)
}

fn read_hash(file: &mut impl Read) -> io::Result<u64> {
    let mut bytes = [0; size_of::<u64>()];
    file.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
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
            for (is_same, wanted) in [(false, Repetition::Different), (true, Repetition::Same)] {
                let mut seen = RepeatedKeys { hashes_max: 2, ..RepeatedKeys::default() };
                let mut found = String::new();
                for (name, line) in keys.chars().zip(1..) {
                    let key = Key::new(&name.to_string()).expect("a key");
                    match seen.record(&key, Contents(if is_same { 1 } else { line })) {
                        Repetition::None => {}
                        repetition => {
                            assert_eq!(repetition, wanted, "{keys}");
                            found.push(name);
                        }
                    }
                }

                assert_eq!(seen.hashes.len(), 2);
                let count = seen.count_unnoticed().expect("a temporary file");
                let unnoticed = if is_same { 0 } else { unnoticed };
                assert_eq!((&*found, count), (repeated, unnoticed), "{keys}");
            }
        }
    }
}
