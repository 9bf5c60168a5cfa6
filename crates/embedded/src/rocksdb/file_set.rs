//! Lists the files of a column family, and estimates from them how much space a compaction needs
//! and how much it would free.
//!
//! The names in this file call an SST file a *table*, as RocksDB does.

use std::collections::HashSet;

use rocksdb::{DB, LiveFile};

use super::column_families::{BLOB_BYTES, COLUMN_FAMILIES, ENTRIES, property};

/// The files of one column family at one point in time.
#[derive(Default)]
pub(super) struct FileSet {
    pub(super) family: &'static str,
    /// The SST files, sorted by level and then by first key.
    pub(super) tables: Vec<LiveFile>,
    /// The blob files, oldest first.
    pub(super) blobs: Vec<BlobFile>,
    /// The level into which level 0 is compacted.
    base_level: i32,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct BlobFile {
    pub(super) number: u64,
    pub(super) live_bytes: u64,
    /// The size of the values whose keys a compaction has dropped.
    pub(super) garbage_bytes: u64,
    /// The numbers of the SST files that refer to this blob file and to no older one.
    pub(super) tables: Vec<u64>,
}

impl FileSet {
    pub(super) fn read_all(db: &DB) -> [Self; 5] {
        let mut tables = db.live_files().unwrap_or_default();
        tables.sort_by(|a, b| (a.level, &a.start_key).cmp(&(b.level, &b.start_key)));

        COLUMN_FAMILIES.map(|family| Self {
            family,
            tables: tables.extract_if(.., |file| file.column_family_name == family).collect(),
            blobs: BlobFile::read_all(db, family).unwrap_or_default(),
            base_level: i32::try_from(property(db, family, "rocksdb.base-level")).unwrap_or(1),
        })
    }

    pub(super) fn read(db: &DB, family: &str) -> Self {
        Self::read_all(db).into_iter().find(|set| set.family == family).unwrap_or_default()
    }

    pub(super) fn table_bytes(&self) -> u64 {
        total_bytes(&self.tables)
    }

    pub(super) fn live_blob_bytes(&self) -> u64 {
        self.blobs.iter().map(|file| file.live_bytes).sum()
    }

    /// Returns the size of the SST files and of the blobs that they refer to.
    pub(super) fn live_bytes(&self) -> u64 {
        self.table_bytes() + self.live_blob_bytes()
    }

    /// Returns the largest amount of live values in one blob file.
    pub(super) fn largest_blob_file_bytes(&self) -> u64 {
        self.blobs.iter().map(|file| file.live_bytes).max().unwrap_or(0)
    }

    pub(super) fn table_bytes_added_since(&self, earlier: &Self) -> u64 {
        let earlier_names: HashSet<&str> =
            earlier.tables.iter().map(|file| file.name.as_str()).collect();
        total_bytes(self.tables.iter().filter(|file| !earlier_names.contains(file.name.as_str())))
    }

    /// Returns the files with tombstones, and those whose rows may have overwritten older ones.
    pub(super) fn tables_that_may_hide_rows(&self) -> impl Iterator<Item = &LiveFile> {
        // Only entries are overwritten in place, apart from a few rows of metadata.
        let has_overwrites = self.family == ENTRIES;
        let last_level = self.last_level().first().map(|file| file.level);

        self.tables.iter().filter(move |file| {
            file.num_deletions > 0 || (has_overwrites && Some(file.level) != last_level)
        })
    }

    pub(super) fn tombstones(&self) -> u64 {
        self.tables.iter().map(|file| file.num_deletions).sum()
    }

    /// Estimates how many of `bytes` belong to rows that this many tombstones have deleted. It
    /// assumes that those rows are of average size and evenly spread.
    pub(super) fn deleted_share(&self, bytes: u64, tombstones: u64) -> u64 {
        let entries: u64 = self.tables.iter().map(|file| file.num_entries).sum();
        let rows = entries.saturating_sub(self.tombstones()).max(1);
        let deleted_rows = tombstones.min(rows);
        (u128::from(bytes) * u128::from(deleted_rows) / u128::from(rows)) as u64
    }

    /// Returns the size of level 0 and the base level, which one compaction may have to rewrite.
    pub(super) fn level_0_compaction_bytes(&self) -> u64 {
        total_bytes(self.tables.iter().filter(|file| file.level <= self.base_level))
    }

    /// Returns the largest input that the next compaction could have. RocksDB adds optional files
    /// to a compaction up to `soft_limit`, but it always takes all overlapping files.
    pub(super) fn largest_compaction_bytes(&self, soft_limit: u64) -> u64 {
        let from_level_0 = self.level_0_compaction_bytes();
        let with_optional_files = soft_limit.min(self.table_bytes());

        let below_level_0 = self.tables.iter().filter(|file| file.level > 0);
        let with_overlap =
            below_level_0.map(|file| self.bytes_with_overlap(file)).max().unwrap_or(0);
        from_level_0.max(with_optional_files).max(with_overlap)
    }

    /// Returns the total size of a file and of the files in the next level that overlap it.
    fn bytes_with_overlap(&self, file: &LiveFile) -> u64 {
        let next_level = file.level + 1;
        // The files of a level below level 0 are sorted and disjoint, so the overlap begins with
        // the first file that does not end before `file` starts.
        let first = self
            .tables
            .partition_point(|other| (other.level, &other.end_key) < (next_level, &file.start_key));

        let candidates = self.tables.iter().skip(first);
        let overlap = candidates
            .take_while(|other| other.level == next_level && other.start_key <= file.end_key);
        total_bytes(overlap.chain([file]))
    }

    /// Returns the files of the deepest level in use, or no files if only level 0 is in use.
    pub(super) fn last_level(&self) -> &[LiveFile] {
        let deepest =
            self.tables.chunk_by(|a, b| a.level == b.level).next_back().unwrap_or_default();
        let is_level_0 = deepest.iter().any(|file| file.level == 0);
        if is_level_0 { &[] } else { deepest }
    }

    pub(super) fn table(&self, number: u64) -> Option<&LiveFile> {
        let name = format!("/{number:06}.sst");
        self.tables.iter().find(|file| file.name == name)
    }
}

impl BlobFile {
    /// The Rust binding has no list of blob files, so this parses RocksDB's description of a
    /// version. That text has one line per file, and it shows keys in hexadecimal.
    fn read_all(db: &DB, family: &str) -> Option<Vec<Self>> {
        let handle = db.cf_handle(family)?;
        if property(db, family, BLOB_BYTES) == 0 {
            return None;
        }

        let text = db.property_value_cf(handle, "rocksdb.sstables").ok()??;
        Some(text.lines().filter_map(Self::parse).collect())
    }

    /// Returns `None` if the line does not describe a blob file.
    fn parse(line: &str) -> Option<Self> {
        let garbage_bytes = numbers_after(line, "garbage_blob_bytes:").next()?;
        let number = numbers_after(line, "blob_file_number:").next()?;
        let total_bytes = numbers_after(line, "total_blob_bytes:").next()?;

        Some(Self {
            number,
            live_bytes: total_bytes.saturating_sub(garbage_bytes),
            garbage_bytes,
            tables: numbers_after(line, "linked_ssts: {").collect(),
        })
    }
}

pub(super) fn total_bytes<'a>(files: impl IntoIterator<Item = &'a LiveFile>) -> u64 {
    files.into_iter().map(|file| file.size as u64).sum()
}

pub(super) fn first_key(file: &LiveFile) -> &[u8] {
    file.start_key.as_deref().unwrap_or_default()
}

pub(super) fn last_key(file: &LiveFile) -> &[u8] {
    file.end_key.as_deref().unwrap_or_default()
}

/// Returns the numbers that directly follow a label. There are none if the line lacks the label.
fn numbers_after(line: &str, label: &str) -> impl Iterator<Item = u64> {
    let (_, rest) = line.split_once(label).unwrap_or_default();
    rest.split_whitespace().map_while(|word| word.parse().ok())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::rocksdb) fn file_set(files: &[(i32, &str, &str, usize)]) -> FileSet {
        let table = |&(level, first, last, size): &(i32, &str, &str, usize)| LiveFile {
            column_family_name: String::new(),
            name: String::new(),
            size,
            level,
            start_key: Some(first.into()),
            end_key: Some(last.into()),
            num_entries: 10,
            num_deletions: 0,
        };
        FileSet { tables: files.iter().map(table).collect(), base_level: 5, ..FileSet::default() }
    }

    #[test]
    fn largest_compaction_includes_all_overlapping_files() {
        let files = file_set(&[
            (0, "a", "z", 1),
            (5, "b", "c", 2),
            (5, "x", "y", 4),
            (6, "a", "b", 100),
            (6, "c", "d", 200),
            (6, "e", "f", 250),
        ]);
        assert_eq!(files.level_0_compaction_bytes(), 7);
        assert_eq!(
            [0, 400, 999].map(|limit| files.largest_compaction_bytes(limit)),
            [302, 400, 557]
        );
        assert_eq!([0, 15, 99].map(|count| files.deleted_share(400, count)), [0, 100, 400]);
    }
}
