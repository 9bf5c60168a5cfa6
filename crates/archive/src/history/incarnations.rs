//! Groups archive objects by incarnation and finds the parent of each incarnation, so that
//! `history/mod.rs` can build histories from them.
//!
//! The *parent* of an incarnation is the record of an earlier incarnation that it continues from.
//! For example, if A writes the records 1 to 100 and B starts with record 81, the parent of B is
//! record 80 of A. These links form trees.

use std::collections::{BTreeMap, HashSet};

use kvstore_storage::RecordId;
use kvstore_types::Timestamp;

use crate::object::ArchiveObject;

/// The incarnations of an archive, by ID.
pub(super) struct IncarnationTree<'a> {
    incarnations: BTreeMap<u64, Incarnation<'a>>,
    /// The parent of each incarnation that is not a root.
    parents: BTreeMap<u64, RecordId>,
}

pub(super) struct Incarnation<'a> {
    pub(super) objects: Vec<&'a ArchiveObject>,
    /// The object with the highest record number.
    pub(super) end: &'a ArchiveObject,
}

/// An object and the record of another incarnation that precedes it.
struct Link<'a> {
    object: &'a ArchiveObject,
    parent: RecordId,
}

impl<'a> IncarnationTree<'a> {
    pub(super) fn new(objects: &'a [ArchiveObject]) -> Self {
        let mut tree =
            Self { incarnations: group_by_incarnation(objects), parents: BTreeMap::new() };
        for (id, incarnation) in &tree.incarnations {
            if let Some(parent) = tree.find_parent(incarnation) {
                tree.parents.insert(*id, parent);
            }
        }
        tree
    }

    pub(super) fn get(&self, id: u64) -> Option<&Incarnation<'a>> {
        self.incarnations.get(&id)
    }

    /// Returns the incarnations whose last record no other incarnation continues from.
    pub(super) fn leaves(&self) -> impl Iterator<Item = &Incarnation<'a>> {
        let mut continued = HashSet::new();
        for parent in self.parents.values() {
            if let Some(incarnation) = self.get(parent.incarnation)
                && parent.number >= incarnation.end.last.number
            {
                continued.insert(parent.incarnation);
            }
        }

        self.incarnations.values().filter(move |incarnation| !continued.contains(&incarnation.id()))
    }

    /// Returns the last record of `leaf`, its parent, the parent of that incarnation, and so on.
    pub(super) fn path_to_root(&self, leaf: &Incarnation<'a>) -> impl Iterator<Item = RecordId> {
        std::iter::successors(Some(leaf.end.last), |child| {
            // Record numbers must decrease, so that a cycle of links cannot loop forever.
            self.parents
                .get(&child.incarnation)
                .copied()
                .filter(|parent| parent.number < child.number)
        })
    }

    fn find_parent(&self, child: &Incarnation<'a>) -> Option<RecordId> {
        let guess = match self.named_link(child) {
            // A log object names its exact predecessor, but a gap marker may name a guess.
            Some(link) if link.object.is_log() => return Some(link.parent),
            Some(link) => link,
            None => self.guess_link(child)?,
        };

        if self.is_rollback(&guess) { None } else { Some(guess.parent) }
    }

    /// Returns the latest link that an object of `child` has in its name, preferring log objects.
    fn named_link(&self, child: &Incarnation<'a>) -> Option<Link<'a>> {
        let mut links = Vec::new();
        for &object in &child.objects {
            if let Some(parent) = object.before()
                && parent.incarnation != child.id()
                && self.incarnations.contains_key(&parent.incarnation)
            {
                links.push(Link { object, parent });
            }
        }
        links.into_iter().max_by_key(|link| (link.object.is_log(), link.parent.number))
    }

    /// Assumes that the first object of `child` was lost, and that `child` follows the latest
    /// earlier incarnation of the same store. The records between the two then count as missing.
    fn guess_link(&self, child: &Incarnation<'a>) -> Option<Link<'a>> {
        let first = *child.objects.iter().min_by_key(|object| object.starts_after())?;
        let first_upload = child.objects.iter().map(|object| object.written).min()?;

        let ends = self.incarnations.values().map(|incarnation| incarnation.end);
        let earlier_ends = ends.filter(|end| {
            end.store == child.end.store
                && end.last.number < first.starts_after()
                && end.written <= first_upload
        });
        let latest_end = earlier_ends.max_by_key(|end| end.last.number)?;

        Some(Link { object: first, parent: latest_end.last })
    }

    /// Returns whether the linked object starts with older data than its parent has.
    ///
    /// For example, the parent was last written at 12:00, but the object starts with the data from
    /// 10:00. If both formed one history, a restore to 11:00 would select the data from 10:00.
    fn is_rollback(&self, link: &Link<'a>) -> bool {
        let Some(incarnation) = self.get(link.parent.incarnation) else { return false };
        let last_write = incarnation.last_write_until(link.parent.number);
        last_write.is_some_and(|time| link.object.lowest().stamp < time)
    }
}

impl Incarnation<'_> {
    const fn id(&self) -> u64 {
        self.end.last.incarnation
    }

    /// Returns the time of the last write in the objects that end at or before this record.
    fn last_write_until(&self, record: u64) -> Option<Timestamp> {
        let with_writes = self
            .objects
            .iter()
            .filter(|object| object.last.number <= record && object.position.revision.0 > 0);
        with_writes.max_by_key(|object| object.last.number).map(|object| object.position.stamp)
    }
}

fn group_by_incarnation(objects: &[ArchiveObject]) -> BTreeMap<u64, Incarnation<'_>> {
    let mut incarnations = BTreeMap::new();
    for object in objects {
        let incarnation = incarnations
            .entry(object.last.incarnation)
            .or_insert(Incarnation { objects: Vec::new(), end: object });
        incarnation.objects.push(object);
        if object.last.number > incarnation.end.last.number {
            incarnation.end = object;
        }
    }
    incarnations
}
