//! A set of objects from one listing, for retention and for discarding a history.

use std::{collections::HashSet, ptr};

use crate::object::ArchiveObject;

/// Identifies objects by their addresses, so all objects must be borrowed from the same listing.
#[derive(Default)]
pub(crate) struct ObjectSet(HashSet<*const ArchiveObject>);

impl ObjectSet {
    pub(crate) fn insert(&mut self, object: &ArchiveObject) {
        self.0.insert(ptr::from_ref(object));
    }

    pub(crate) fn contains(&self, object: &ArchiveObject) -> bool {
        self.0.contains(&ptr::from_ref(object))
    }
}

impl<'a> FromIterator<&'a ArchiveObject> for ObjectSet {
    fn from_iter<I: IntoIterator<Item = &'a ArchiveObject>>(objects: I) -> Self {
        Self(objects.into_iter().map(ptr::from_ref).collect())
    }
}
