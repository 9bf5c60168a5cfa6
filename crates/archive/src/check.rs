//! The check of an archive: every object is downloaded and held against its checksum, and the log against its links. It needs no disk, and
//! changes nothing. What the tables hold was checked before they were uploaded.

use std::{
    collections::{BTreeMap, HashSet},
    pin::pin,
};

use futures_util::StreamExt as _;
use kvstore_storage::{CheckObserver, CheckProgress, Finding};

use crate::{
    archive::Archive,
    error::ArchiveError,
    history::{History, histories},
    object::Object,
    restore::receive,
    snapshot_list::ListedFile,
    span::{Span, spans},
};

/// A server takes a file for sound that has its name and its length.
const FILE_REMEDY: &str = "Later snapshots would reuse the corrupt file. Delete it and restart the server, or delete it and run `kvstore archive snapshot`";
const LATEST_IS_RESTORABLE: &str =
    "This affects only earlier points in time, and it ends when they expire";
const SNAPSHOT_REMEDY: &str = "Run `kvstore archive snapshot`, so that restores of the latest state no longer need this object";

/// What was read of an archive.
#[derive(Debug, Clone, Default)]
pub struct CheckedArchive {
    /// Its items are objects.
    pub read: CheckProgress,
    /// What can be restored without the objects at fault: the newest history first, and of each the oldest span.
    pub spans: Vec<Span>,
}

/// An object that can't be used, and the paths of the log objects or lists that are of no use without it.
struct Fault {
    error: ArchiveError,
    spoils: Vec<String>,
}

struct Check<'a> {
    archive: &'a Archive,
    observer: &'a mut dyn CheckObserver,
    read: CheckProgress,
    faults: Vec<Fault>,
}

/// Reads all of an archive. Damage is a finding, not an error. A server may write to it meanwhile.
///
/// # Errors
/// The storage fails, or the place has no archive that this version reads.
pub async fn check(
    archive: &Archive,
    observer: &mut dyn CheckObserver,
) -> Result<CheckedArchive, ArchiveError> {
    let objects = archive.list().await?;
    if objects.is_empty() {
        return Err(ArchiveError::Empty(archive.place().to_owned()));
    }
    let mut check = Check { archive, observer, read: CheckProgress::default(), faults: Vec::new() };
    let (log, others): (Vec<_>, Vec<_>) = objects.iter().cloned().partition(Object::is_log);
    check.read.items_expected = log.len() as u64;
    check.snapshots(others.iter().filter(|object| object.is_snapshot())).await?;
    check.log(log).await?;
    let Check { observer, read, mut faults, .. } = check;

    // What retention has deleted meanwhile is no loss, nor is what a listing missed beside an upload.
    let later = archive.list().await?;
    let (paths, later_losses): (HashSet<_>, _) =
        (later.iter().map(Object::to_string).collect(), losses(&histories(&later)));
    faults.retain(|fault| fault.spoils.iter().any(|path| paths.contains(path)));
    let histories_before = histories(&objects);
    let losses = losses(&histories_before).into_iter().filter(|loss| later_losses.contains(loss));
    let spoilt: HashSet<_> = faults.iter().flat_map(|fault| &fault.spoils).collect();
    let is_sound = |object: &Object| {
        paths.contains(&object.to_string()) && !spoilt.contains(&object.to_string())
    };
    let spans: Vec<_> =
        histories_before.iter().flat_map(|history| spans(&history.retaining(is_sound))).collect();
    let reaches_end = |newest: &History<'_>| {
        spans.iter().any(|span| {
            span.history == newest.id() && span.to.revision == newest.end.position.revision
        })
    };
    let advice = if histories_before.first().is_some_and(reaches_end) {
        LATEST_IS_RESTORABLE
    } else {
        SNAPSHOT_REMEDY
    };
    for what in faults.iter().map(|fault| fault.error.to_string()).chain(losses) {
        let what = if what.ends_with(FILE_REMEDY) { what } else { format!("{what}. {advice}") };
        observer.finding(Finding { place: "the archive".into(), key: None, what });
    }
    notes(&histories_before).into_iter().for_each(|note| observer.note(note));
    Ok(CheckedArchive { read, spans })
}

impl Check<'_> {
    async fn snapshots(
        &mut self,
        snapshots: impl Iterator<Item = &Object>,
    ) -> Result<(), ArchiveError> {
        let mut files: BTreeMap<String, (ListedFile, Vec<String>)> = BTreeMap::new();
        for snapshot in snapshots {
            let list = self.archive.read_list(snapshot).await;
            for file in self
                .sound(list, vec![snapshot.to_string()])?
                .into_iter()
                .flat_map(|list| list.files)
            {
                files
                    .entry(file.blake3.clone())
                    .or_insert((file, Vec::new()))
                    .1
                    .push(snapshot.to_string());
            }
        }
        let (stored, mut present) = (self.archive.list_files().await?, Vec::new());
        for (file, lists) in files.into_values() {
            present
                .extend(self.sound(stored.verify(&file), lists.clone())?.map(|()| (file, lists)));
        }
        self.read.items_expected += present.len() as u64;
        let mut downloads =
            pin!(self.archive.read_files(present.iter().map(|(file, _)| file.clone()).collect()));
        for (file, lists) in present {
            let received = receive(&file, downloads.as_mut(), &mut |_| Ok(())).await;
            let with_remedy = received.map_err(|error| match error {
                ArchiveError::Damaged { object, reason } => {
                    ArchiveError::Damaged { object, reason: format!("{reason}. {FILE_REMEDY}") }
                }
                other => other,
            });
            self.sound(with_remedy, lists)?;
            self.advance(file.bytes);
        }
        Ok(())
    }

    async fn log(&mut self, objects: Vec<Object>) -> Result<(), ArchiveError> {
        let mut downloads = pin!(self.archive.read_logs(objects.clone()));
        for object in objects {
            self.sound(downloads.next().await.transpose(), vec![object.to_string()])?;
            self.advance(object.bytes);
        }
        Ok(())
    }

    /// Notes a fault of one object, and passes any other error on.
    fn sound<T>(
        &mut self,
        result: Result<T, ArchiveError>,
        spoils: Vec<String>,
    ) -> Result<Option<T>, ArchiveError> {
        match result {
            Err(error) if error.is_of_one_object() => {
                self.faults.push(Fault { error, spoils });
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    fn advance(&mut self, bytes: u64) {
        self.read.items += 1;
        self.read.bytes += bytes;
        self.observer.progress(self.read);
    }
}

/// What is missing that no marker accounts for.
fn losses(histories: &[History<'_>]) -> Vec<String> {
    let mut losses: Vec<_> = histories.iter().flat_map(History::losses).collect();
    if histories
        .first()
        .is_some_and(|newest| newest.bases_of(newest.end.last.number).next().is_none())
    {
        losses.push(
            "no snapshot leads to the newest log: it is not finished yet, or was deleted".into(),
        );
    }
    losses.dedup();
    losses
}

fn notes(histories: &[History<'_>]) -> Vec<String> {
    let mut notes = Vec::new();
    for (at, history) in histories.iter().enumerate() {
        let (id, marked) =
            (history.id(), history.holes().into_iter().filter(|(_, is_marked)| *is_marked));
        let gap = |(first, last)| {
            format!(
                "history {id} has a gap: records {first} to {last} had left its server's log before they were archived"
            )
        };
        notes.extend(marked.map(|(records, _)| gap(records.into_inner())));
        let beside = histories.iter().skip(at + 1).filter(|other| history.is_rival_of(other));
        notes.extend(beside.map(|other| {
            format!(
                "the histories {id} and {} were written side by side, or either may be the newer one; a restore needs --history",
                other.id()
            )
        }));
    }
    notes
}
