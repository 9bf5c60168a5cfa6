//! The cursor of an export of a stream's consumer groups.
//!
//! An export starts with the stream's counters. Each group then passes through three *stages*: the
//! group's own record, its consumers, and its pending entries. A cursor has the form
//! `g<group>.<stage>.<from>` in hexadecimal. For example, `g5f.2.a1` continues with the consumers
//! of the group `5f`, starting at the consumer ID `a1`.

use std::fmt;

// The stages of an export. Their numbers appear in cursors.
pub(super) const COUNTERS: u128 = 0;
pub(super) const GROUP: u128 = 1;
pub(super) const CONSUMERS: u128 = 2;
const PENDING: u128 = 3;

/// The position of the next record.
#[derive(Clone, Copy)]
pub struct GroupCursor {
    /// The record ID of the group, which is a hash of its name.
    pub(super) group: u128,
    pub(super) stage: u128,
    /// The lowest ID of a consumer or pending entry that the stage has yet to export.
    pub(super) from: u128,
}

impl GroupCursor {
    pub const START: Self = Self { group: 0, stage: COUNTERS, from: 0 };

    pub fn parse(text: &str) -> Option<Self> {
        let (group, rest) = text.strip_prefix('g')?.split_once('.')?;
        let (stage, from) = rest.split_once('.')?;
        Some(Self {
            group: u128::from_str_radix(group, 16).ok()?,
            stage: u128::from_str_radix(stage, 16).ok()?,
            from: u128::from_str_radix(from, 16).ok()?,
        })
    }

    pub(super) const fn start_of(group: u128, stage: u128) -> Self {
        Self { group, stage, from: 0 }
    }

    /// Returns the cursor that follows a consumer or a pending entry.
    pub(super) const fn after(self, id: u128) -> Option<Self> {
        match id.checked_add(1) {
            Some(from) => Some(Self { from, ..self }),
            None => self.next_stage(),
        }
    }

    /// Returns the cursor that follows all consumers or all pending entries of the group.
    pub(super) const fn next_stage(self) -> Option<Self> {
        if self.stage == CONSUMERS {
            return Some(Self::start_of(self.group, PENDING));
        }
        match self.group.checked_add(1) {
            Some(next_group) => Some(Self::start_of(next_group, GROUP)),
            None => None,
        }
    }
}

impl fmt::Display for GroupCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "g{:x}.{:x}.{:x}", self.group, self.stage, self.from)
    }
}
