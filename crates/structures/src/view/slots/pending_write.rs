//! Defines `PendingWrite`, the change that the commit will apply to a key.

use std::sync::Arc;

use crate::formats::{document::HashDocument, value::TransactionValue};

#[derive(Clone)]
pub(in crate::view) enum PendingWrite {
    Unchanged,
    Delete,
    Put(TransactionValue),
    /// A put whose bytes have not been serialized yet (`view/documents.rs`).
    Document(Box<PendingDocument>),
}

#[derive(Clone)]
pub(in crate::view) struct PendingDocument {
    /// The media type and the expiry, without bytes.
    pub(in crate::view) header: TransactionValue,
    pub(in crate::view) document: Arc<HashDocument>,
    /// Whether the value that was parsed is known to be valid JSON.
    pub(in crate::view) is_valid_json: bool,
}

impl PendingWrite {
    pub(super) const fn is_unchanged(&self) -> bool {
        matches!(self, Self::Unchanged)
    }

    /// Returns the value that will be stored, if any. That of a pending document has no bytes.
    pub(super) const fn value(&self) -> Option<&TransactionValue> {
        match self {
            Self::Put(value) => Some(value),
            Self::Document(pending) => Some(&pending.header),
            Self::Unchanged | Self::Delete => None,
        }
    }

    pub(super) fn value_bytes(&self) -> usize {
        self.value().map_or(0, |value| value.bytes.len())
    }
}

/// The kinds of pending writes that a slot has had.
#[derive(Clone, Copy)]
pub(super) struct WriteHistory {
    pub(super) has_put: bool,
    pub(super) has_delete: bool,
}

impl WriteHistory {
    pub(super) const fn add(&mut self, change: &PendingWrite) {
        self.has_put |= change.value().is_some();
        self.has_delete |= matches!(change, PendingWrite::Delete);
    }
}
