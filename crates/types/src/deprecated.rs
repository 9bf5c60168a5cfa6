//! The former names of renamed items, which keep older programs compiling.

use serde_json::value::RawValue;

use crate::{FailedPatch, FieldType, Outcome, PatchError, WireEntry, WireField, json_error};

/// The former name of [`FieldType`].
#[deprecated(note = "renamed to `FieldType`")]
pub type MemberForm = FieldType;

/// The former name of [`PatchError`].
#[deprecated(note = "renamed to `PatchError`")]
pub type Unfit = PatchError;

/// The former name of [`FailedPatch`].
#[deprecated(note = "renamed to `FailedPatch`")]
pub type UnfitItem = FailedPatch;

/// The former name of [`WireField`].
#[deprecated(note = "renamed to `WireField`")]
pub type WireMember = WireField;

/// The former name of [`json_error`].
#[deprecated(note = "renamed to `json_error`")]
#[must_use]
pub fn json_fault(error: &serde_json::Error) -> String {
    json_error(error)
}

impl Outcome {
    /// The former name of [`Self::PatchFailed`]. Rust has no aliases for variants, so a pattern
    /// needs the new name.
    #[deprecated(note = "renamed to `PatchFailed`")]
    #[expect(non_snake_case, reason = "it replaces the constructor of a variant")]
    #[must_use]
    pub const fn Unfit(items: Vec<FailedPatch>) -> Self {
        Self::PatchFailed(items)
    }
}

impl<'a> WireEntry<'a> {
    /// The former name of [`Self::FIELDS`].
    #[deprecated(note = "renamed to `FIELDS`")]
    pub const MEMBERS: [WireField; WireEntry::FIELDS.len()] = Self::FIELDS;

    /// The former name of [`Self::fields`].
    #[deprecated(note = "renamed to `fields`")]
    pub fn members(&self) -> impl Iterator<Item = (&'static str, &'a RawValue)> + use<'a> {
        self.fields()
    }
}
