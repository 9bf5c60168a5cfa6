//! The form in which a leaf of a collection's tree stores one element. A payload that is too large
//! for a page is kept in a separate entry, which is called an *overflow value*.
//!
//! ```text
//! sort key, IN_PAGE, payload
//! sort key, IN_OVERFLOW, hash of the member, number of the overflow value, size of the element
//! ```
//!
//! An element can therefore be found and removed without reading its overflow value.

use bytes::{Buf as _, Bytes};
use kvstore_types::{
    CollectionKind,
    encoding::{Reader as _, Writer as _},
};

use crate::{
    formats::element::{Element, sort_key_bytes},
    hidden::part_keys::hash,
    limits::PREFETCHED_PART_BYTES_MAX,
};

pub(super) const IN_PAGE: u8 = 0;
pub(super) const IN_OVERFLOW: u8 = 1;

/// An element as its leaf stores it.
#[derive(Clone)]
pub(crate) enum LeafCell {
    InPage(Element),
    Overflow { sort_key: u128, member_hash: u128, part: u64, size: u64 },
}

impl LeafCell {
    /// Returns `None` if the cell is malformed.
    #[inline]
    pub(super) fn parse(kind: CollectionKind, mut cell: Bytes) -> Option<Self> {
        let (sort_key, mut rest) = cell.split_at_checked(sort_key_bytes(kind))?;
        let sort_key = decode_sort_key(sort_key);

        match rest.take_u8().ok()? {
            IN_PAGE => {
                cell.advance(sort_key_bytes(kind) + 1);
                Some(Self::InPage(Element::new(sort_key, cell)))
            }
            IN_OVERFLOW => Some(Self::Overflow {
                sort_key,
                member_hash: u128::from_le_bytes(rest.take_array().ok()?),
                part: rest.take_varint().ok()?,
                size: rest.take_varint().ok()?,
            }),
            _ => None,
        }
    }

    pub(crate) const fn sort_key(&self) -> u128 {
        let (Self::InPage(Element { sort_key, .. }) | Self::Overflow { sort_key, .. }) = self;
        *sort_key
    }

    /// Returns the hash of the member, or `None` if the payload is malformed.
    pub(crate) fn member_hash(&self, kind: CollectionKind) -> Option<u128> {
        match self {
            Self::InPage(element) => element.member(kind).map(hash),
            Self::Overflow { member_hash, .. } => Some(*member_hash),
        }
    }

    pub(crate) fn size(&self, kind: CollectionKind) -> u64 {
        match self {
            Self::InPage(element) => element.size(kind),
            Self::Overflow { size, .. } => *size,
        }
    }

    /// Returns the number of the overflow value, if there is one that is small enough to prefetch.
    pub(super) const fn prefetchable_part(&self) -> Option<u64> {
        match self {
            Self::Overflow { part, size: ..=PREFETCHED_PART_BYTES_MAX, .. } => Some(*part),
            _ => None,
        }
    }
}

pub(super) fn decode_sort_key(bytes: &[u8]) -> u128 {
    bytes.iter().fold(0, |key, byte| key << 8 | u128::from(*byte))
}

/// Completes a cell whose payload is stored in the page.
#[inline]
pub(super) fn put_payload(cell: &mut Vec<u8>, payload: &[u8]) {
    cell.reserve(1 + payload.len());
    cell.push(IN_PAGE);
    cell.extend_from_slice(payload);
}

/// Completes a cell whose payload is stored in the overflow value with the number `part`.
pub(super) fn put_overflow_reference(cell: &mut Vec<u8>, member_hash: u128, part: u64, size: u64) {
    cell.push(IN_OVERFLOW);
    cell.extend_from_slice(&member_hash.to_le_bytes());
    cell.put_varint(part);
    cell.put_varint(size);
}
