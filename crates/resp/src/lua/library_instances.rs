//! The function libraries that one interpreter has evaluated, so that a call does not evaluate its
//! whole library again.
//!
//! An *instance* is the result of running a library's top level. Its variables can keep data from
//! one call to the next, so each token gets its own instance. Instances stay in the interpreter's
//! heap, and their memory is reserved from a separate share.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use kvstore_service::{Budget, Caller, PermissionGrant, Reservation};
use mlua::{Function, Table};

use crate::{
    handler::side_effects::VariableChanges,
    limits::{LIBRARY_INSTANCES_BYTES_MAX, LIBRARY_INSTANCES_MAX},
};

/// Luau collects garbage once its heap has doubled, so an instance needs more room than its size.
const HEAP_BYTES_PER_BYTE: usize = 3;
/// The measured size is too low if the garbage collector has run during the evaluation.
const INSTANCE_BYTES_MIN: usize = 4 << 10;

#[derive(Default)]
pub(super) struct LibraryInstances {
    instances: Vec<KeptInstance>,
    /// The total size of their reservations.
    heap_bytes: usize,
}

/// An evaluated library.
pub(super) struct LibraryInstance {
    /// The library's top level, which all of its instances share.
    pub(super) chunk: Function,
    /// The functions, keyed by their names.
    pub(super) callbacks: Table,
    /// The memory that the evaluation has allocated.
    pub(super) bytes: usize,
}

struct KeptInstance {
    library_sha: String,
    token_name: String,
    /// A new token can reuse the name of a revoked one, but must not see data beyond its grants.
    grants: Vec<PermissionGrant>,
    chunk: Function,
    /// `None` after a reset. The chunk stays, because loading it takes much longer than running it.
    callbacks: Option<Table>,
    /// Whether a call that has used the variables was discarded afterwards.
    is_invalid: Arc<AtomicBool>,
    _reservation: Reservation,
}

impl KeptInstance {
    fn belongs_to(&self, library_sha: &str, caller: &Caller) -> bool {
        self.library_sha == library_sha
            && self.token_name == caller.name()
            && self.grants == caller.grants()
    }
}

impl LibraryInstances {
    /// Returns the memory by which the instances enlarge the heap of every script.
    pub(super) const fn heap_bytes(&self) -> usize {
        self.heap_bytes
    }

    /// Returns the functions of the caller's instance of a library.
    pub(super) fn callbacks(&self, library_sha: &str, caller: &Caller) -> Option<&Table> {
        let kept = self.instances.iter().find(|kept| kept.belongs_to(library_sha, caller))?;
        if kept.is_invalid.load(Relaxed) { None } else { kept.callbacks.as_ref() }
    }

    /// Returns the changes of the call that has just used the caller's instance.
    pub(super) fn changes(&self, library_sha: &str, caller: &Caller) -> Option<VariableChanges> {
        let kept = self.instances.iter().find(|kept| kept.belongs_to(library_sha, caller))?;
        Some(VariableChanges::new(Arc::clone(&kept.is_invalid)))
    }

    /// Discards the variables of the caller's instance, so that its next call evaluates the library.
    pub(super) fn reset(&mut self, library_sha: &str, caller: &Caller) {
        if let Some(kept) = self.find_mut(library_sha, caller) {
            kept.callbacks = None;
        }
    }

    /// Returns a library's top level, if any token has an instance of the library.
    pub(super) fn chunk(&self, library_sha: &str) -> Option<Function> {
        let kept = self.instances.iter().find(|kept| kept.library_sha == library_sha)?;
        Some(kept.chunk.clone())
    }

    /// Keeps an instance if its memory can be reserved. If there is no room, all others are
    /// forgotten, which also removes the instances of replaced libraries and revoked tokens.
    pub(super) fn keep(
        &mut self,
        library_sha: &str,
        caller: &Caller,
        instance: LibraryInstance,
        share: &Budget,
    ) {
        if let Some(kept) = self.find_mut(library_sha, caller) {
            kept.callbacks = Some(instance.callbacks);
            kept.is_invalid = Arc::default();
            return;
        }

        let heap_bytes = instance.bytes.max(INSTANCE_BYTES_MIN) * HEAP_BYTES_PER_BYTE;
        if heap_bytes > LIBRARY_INSTANCES_BYTES_MAX {
            return;
        }

        let is_full = self.instances.len() >= LIBRARY_INSTANCES_MAX
            || self.heap_bytes + heap_bytes > LIBRARY_INSTANCES_BYTES_MAX;
        if is_full {
            *self = Self::default();
        }

        let Some(reservation) = share.reserve(heap_bytes as u64) else {
            // Release this interpreter's part of the share, so that its next attempt can succeed.
            *self = Self::default();
            return;
        };

        self.heap_bytes += heap_bytes;
        self.instances.push(KeptInstance {
            library_sha: library_sha.to_owned(),
            token_name: caller.name().to_owned(),
            grants: caller.grants().to_vec(),
            chunk: instance.chunk,
            callbacks: Some(instance.callbacks),
            is_invalid: Arc::default(),
            _reservation: reservation,
        });
    }

    fn find_mut(&mut self, library_sha: &str, caller: &Caller) -> Option<&mut KeptInstance> {
        self.instances.iter_mut().find(|kept| kept.belongs_to(library_sha, caller))
    }
}
