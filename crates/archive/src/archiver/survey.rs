//! `Survey`: a listing of the whole place with the lists of its snapshots, from which follow health and what retention deletes.

use std::{
    collections::{HashMap, HashSet},
    time::Instant,
};

use kvstore_storage::RecordId;
use kvstore_types::Timestamp;

use super::{
    context::Context,
    status::{Base, Status},
};
use crate::{
    archive::{Archive, StoredFiles},
    error::ArchiveError,
    history::{History, histories, minus},
    limits::DAY,
    object::Object,
    retention::{Keeper, expired, rival},
    snapshot_list::{FILES, SnapshotList},
    span::spans,
};

pub(super) struct Survey {
    pub(super) objects: Vec<Object>,
    /// By path. The error says why one can't be read.
    lists: HashMap<String, Result<SnapshotList, String>>,
    files: StoredFiles,
}

/// Whether there is something to delete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Retention {
    Done,
    /// A survey has to find out.
    Due,
    /// There is, and it is too early after the start.
    PutOff,
}

/// Brings health up to date, and deletes what has expired.
pub(super) async fn survey(context: &Context, store: &str, may_delete: bool) -> Result<Retention, ArchiveError> {
    let archive = &context.archive;
    // Before the listing, which then has this record.
    let (archived, gaps) = {
        let status = context.status.lock();
        (status.archived, status.gaps)
    };
    let Some(record) = archived else { return Ok(Retention::Done) };
    let mut survey = Survey::read(archive, archive.list().await?).await?;
    let (lists, log, files) = survey.expired(context, store, record);
    let objects = lists.len() + log.len() + files.len();
    if may_delete && objects > 0 {
        let deleted: HashSet<_> = lists.iter().chain(&log).cloned().collect();
        for paths in [lists, log, files] {
            archive.delete(paths).await?;
        }
        survey.objects.retain(|object| !deleted.contains(&object.to_string()));
        tracing::info!(objects, "what no restore needs any more was deleted from the archive");
    }
    let mut status = context.status.lock();
    if status.gaps == gaps && !status.has_open_gap {
        survey.assess(record, &mut status);
    }
    Ok(if may_delete || objects == 0 { Retention::Done } else { Retention::PutOff })
}

impl Survey {
    /// Files are listed last: those of a list are older than it.
    pub(super) async fn read(archive: &Archive, objects: Vec<Object>) -> Result<Self, ArchiveError> {
        let mut lists = HashMap::new();
        for snapshot in objects.iter().filter(|object| object.is_snapshot()) {
            let list = match archive.read_list(snapshot).await {
                Err(error @ ArchiveError::Storage(_)) => return Err(error),
                read => read.map_err(|error| error.to_string()),
            };
            lists.insert(snapshot.to_string(), list);
        }
        Ok(Self { objects, lists, files: archive.list_files().await? })
    }

    /// Notes what the archive has of the history with this record.
    pub(super) fn assess(&self, record: RecordId, status: &mut Status) {
        let histories = histories(&self.objects);
        let own = histories.iter().find(|history| history.contains(record));
        let bases: Vec<_> = own.iter().flat_map(|own| own.bases_of(record.number)).filter(|base| self.fault(base).is_none()).collect();
        let base = bases.first().zip(bases.last()).map(|(oldest, newest)| Base { newest: (*newest).clone(), since: oldest.position.stamp });
        let after = base.as_ref().map_or(u64::MAX, |base| base.newest.last.number);
        // Compressed, so the next snapshot may come late once.
        let log_bytes =
            own.iter().flat_map(|own| own.objects()).filter(|object| object.last.number > after).map(|object| object.bytes).sum();
        status.log_bytes = status.log_bytes.max(log_bytes);
        status.set_base(base);
        status.loss = own.and_then(|own| self.loss(own)).map(|loss| {
            tracing::error!(
                loss,
                "objects of the archive are lost; no rule of the bucket may delete by age. `kvstore check` says what is left"
            );
            format!("some earlier moments can't be restored: {loss}; no rule of the bucket may delete by age")
        });
        status.rival = own.and_then(|own| rival(&histories, own)).map(|other| {
            let history = other.id();
            tracing::error!(%history, "another server writes to the same place; stop one, or give it a place of its own");
            let text = format!(
                "another server writes history {history} to this place, so nothing is deleted; stop one, or give it a place of its own"
            );
            (text, Instant::now() + DAY)
        });
    }

    /// Up to when the history with this record can be restored; where not at all, when it began.
    pub(super) fn restorable_until(&self, record: RecordId) -> Option<Timestamp> {
        let histories = histories(&self.objects);
        let own = histories.iter().find(|history| history.contains(record))?;
        let last = spans(&own.retaining(|object| self.fault(object).is_none())).pop().map(|span| span.to);
        Some(last.or_else(|| own.objects().next().map(Object::lowest))?.stamp)
    }

    /// Why a snapshot can't be restored.
    fn fault(&self, snapshot: &Object) -> Option<String> {
        match self.lists.get(&snapshot.to_string())? {
            Ok(list) => list.files.iter().find_map(|file| self.files.verify(file).err()).map(|error| error.to_string()),
            Err(error) => Some(error.clone()),
        }
    }

    fn loss(&self, history: &History<'_>) -> Option<String> {
        history.losses().next().or_else(|| history.snapshots().find_map(|snapshot| self.fault(snapshot)))
    }

    /// The paths of the lists, the other objects and the files that may be deleted.
    fn expired(&self, context: &Context, store: &str, record: RecordId) -> (Vec<String>, Vec<String>, Vec<String>) {
        let own_lists =
            self.objects.iter().filter(|object| *object.store == *store).filter_map(|object| self.lists.get(&object.to_string()));
        let listed_origins = own_lists.flatten().flat_map(|list| list.origins.clone());
        let stores: Vec<_> = listed_origins.chain(context.source.origins()).chain([store.to_owned()]).collect();
        let (clock, keep) = (&context.options.clock, context.options.keep);
        let is_whole = |snapshot: &Object| self.fault(snapshot).is_none();
        let keeper = Keeper { record, stores: &stores, now: clock.now().min(clock.wall()), keep, is_whole: &is_whole };
        let histories = histories(&self.objects);
        let (lists, log): (Vec<_>, Vec<_>) = expired(&histories, &keeper).into_iter().partition(|object| object.is_snapshot());
        let paths = |objects: Vec<&Object>| objects.into_iter().map(Object::to_string).collect::<Vec<_>>();
        let (lists, log) = (paths(lists), paths(log));

        // A list that can't be read may name any file, and another server may be about to name one.
        let own = histories.iter().find(|history| history.contains(record)).filter(|own| rival(&histories, own).is_none());
        let kept: Result<Vec<_>, _> = self.lists.iter().filter(|(path, _)| !lists.contains(path)).map(|(_, list)| list.as_ref()).collect();
        let (Some(own), Ok(kept)) = (own, kept) else { return (lists, log, Vec::new()) };
        let named: HashSet<_> = kept.iter().flat_map(|list| &list.files).map(|file| &file.blake3).collect();
        let files = self.files.0.iter().filter(|(hash, file)| !named.contains(hash) && file.written < minus(own.written, DAY));
        (lists, log, files.map(|(hash, _)| format!("{FILES}/{hash}")).collect())
    }
}
