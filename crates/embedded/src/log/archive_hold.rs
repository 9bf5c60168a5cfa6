//! `ArchiveHold`: the part of the log that stays on disk because the archive lacks it, and the limits of that.
//!
//! The file `ARCHIVE` has the last archived record and the place: a start purges the log before it could ask the storage. It may be behind
//! the archive, never ahead. This module must not know what a place is.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use parking_lot::Mutex;

use super::wal::{ClosedSegment, RecordId};
use crate::{
    config::EmbeddedConfig,
    disk::{
        free_space::Space,
        small_files::{remove_if_there, write_atomically},
    },
};

pub(crate) const FILE: &str = "ARCHIVE";
const FORMAT: &str = "kvstore archive 1\n";

pub(crate) struct ArchiveHold {
    file: PathBuf,
    note: Mutex<Option<Note>>,
    /// Later records are held.
    after: AtomicU64,
    bytes_max: u64,
    space: Space,
}

/// What the file says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Note {
    pub(crate) place: String,
    pub(crate) archived: Option<RecordId>,
}

/// What is held at one moment.
#[derive(Debug, Clone, Copy)]
pub struct HeldLog {
    pub after: u64,
    pub bytes_max: u64,
}

impl HeldLog {
    /// Whether a file is held that ends with this record, and is followed by so many bytes. `room_bytes`: how large the log could be before the
    /// disk is down to its floor. The other half of that is left to the tables.
    pub fn holds(self, last: u64, later_bytes: u64, room_bytes: u64) -> bool {
        last > self.after && later_bytes < self.bytes_max.min(room_bytes / 2)
    }
}

impl ArchiveHold {
    /// The hold of a store with an archive. Without a readable note it is on the whole log.
    pub(crate) fn open(config: &EmbeddedConfig) -> Option<Self> {
        let (bytes_max, file) = (config.archive_hold_bytes?, config.data_dir.join(FILE));
        let note = read(&config.data_dir);
        let after =
            note.as_ref().and_then(|note| note.archived).map_or(0, |archived| archived.number);
        let space = Space::new(config.data_dir.clone(), config.free_space_floor_bytes);
        Some(Self { file, note: Mutex::new(note), after: after.into(), bytes_max, space })
    }

    pub(crate) fn note(&self) -> Option<Note> {
        self.note.lock().clone()
    }

    pub(crate) fn write(&self, note: Note) -> io::Result<()> {
        let record = note
            .archived
            .map_or("none".into(), |RecordId { number, run }| format!("{number} {run:016x}"));
        let text = format!("{FORMAT}record {record}\nplace {}\n", note.place);
        *self.note.lock() = Some(note);
        write_atomically(&self.file, &text)
    }

    pub(crate) fn hold_after(&self, record: u64) {
        self.after.store(record, Ordering::Relaxed);
    }

    pub(crate) fn held(&self) -> HeldLog {
        HeldLog { after: self.after.load(Ordering::Relaxed), bytes_max: self.bytes_max }
    }

    /// The last record of a single node's log that may be purged, on a disk that is missing so many bytes.
    pub(crate) fn released(&self, segments: &[ClosedSegment], missing_bytes: u64) -> u64 {
        let (held, all_bytes) =
            (self.held(), segments.iter().map(|segment| segment.bytes).sum::<u64>());
        let room_bytes = self
            .space
            .free_bytes()
            .saturating_add(all_bytes)
            .saturating_sub(self.space.floor_bytes());
        let (mut released, mut earlier_bytes) = (held.after, 0);
        for segment in segments {
            let gives_way = earlier_bytes < missing_bytes;
            earlier_bytes += segment.bytes;
            if !gives_way && held.holds(segment.last, all_bytes - earlier_bytes, room_bytes) {
                break;
            }
            released = released.max(segment.last);
        }
        released
    }
}

/// Removes the note of a store that was opened without an archive, so that the next start with one asks the storage.
pub(crate) fn forget(root: &Path) {
    // One that stays holds nothing meanwhile.
    let _ = remove_if_there(&root.join(FILE));
}

/// The note in a data directory, if there is a readable one.
pub(crate) fn read(root: &Path) -> Option<Note> {
    let text = fs::read_to_string(root.join(FILE)).ok()?;
    let (record, place) = text
        .strip_prefix(FORMAT)?
        .strip_prefix("record ")?
        .strip_suffix('\n')?
        .split_once("\nplace ")?;
    let archived = match record.split_once(' ') {
        Some((number, run)) => {
            Some(RecordId { number: number.parse().ok()?, run: u64::from_str_radix(run, 16).ok()? })
        }
        None => None,
    };
    Some(Note { place: place.to_owned(), archived })
}
