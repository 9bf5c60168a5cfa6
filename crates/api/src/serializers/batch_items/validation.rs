//! Turns a `DraftItem` into a put, a patch, a delete or a check, and records why if it cannot. `at`
//! is a closure that builds the item's JSON pointer only if an error needs it.

use kvstore_types::{Condition, Item, Mutation, Patch, Revision};

use super::{draft_item::DraftItem, if_match::IfMatch};
use crate::{
    problem::ValidationErrors,
    request::conditions,
    serializers::{json, patch_body::PatchInput},
};

/// The operation that an item applies to its key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ItemKind {
    Put,
    Patch,
    Delete,
    Check,
}

impl DraftItem<'_> {
    /// Validates the item and returns it if it has no errors. Missing fields have already been
    /// reported. The caller must set the size limit of a patch.
    pub(super) fn validate(self, index: usize, errors: &mut ValidationErrors) -> Option<Item> {
        if self.is_empty() {
            // The item has no usable fields, which has already been reported.
            return None;
        }

        let errors_before = errors.count();
        let at = || format!("/items/{index}");
        let key = self.key.as_deref().and_then(|text| json::validate_key(text, at, errors));
        let condition = self.condition(at, errors);
        self.reject_metadata_without_value(at, errors);

        let Some(kind) = self.kind() else {
            errors.push(
                at(),
                "an item must have exactly one of value, merge, increment, \"delete\": true or \
                 \"check\": true",
            );
            return None;
        };
        self.reject_options_of_other_kinds(kind, at, errors);
        if kind == ItemKind::Check && condition.is_none() {
            errors
                .push(json::pointer(&at(), "check"), "a check requires if_match or if_none_match");
        }

        let mutation = self.into_mutation(kind, at, errors)?;
        if errors.count() > errors_before {
            return None;
        }

        Some(Item { key: key?, mutation, condition })
    }

    /// Returns whether the item has neither a key nor a field that selects its kind.
    fn is_empty(&self) -> bool {
        self.key.is_none()
            && !self.is_put()
            && !self.is_patch()
            && self.delete.is_none()
            && self.check.is_none()
    }

    fn is_put(&self) -> bool {
        self.value.value.is_some()
    }

    fn is_patch(&self) -> bool {
        self.merge.is_some() || self.increment.is_some()
    }

    /// Returns the item's kind, or `None` unless its fields select exactly one kind.
    fn kind(&self) -> Option<ItemKind> {
        // Generated clients send `false` for flags that are not set.
        let is_delete = self.delete == Some(true);
        let is_check = self.check == Some(true);

        let candidates = [
            (self.is_put(), ItemKind::Put),
            (self.is_patch(), ItemKind::Patch),
            (is_delete, ItemKind::Delete),
            (is_check, ItemKind::Check),
        ];

        let mut selected = candidates.into_iter().filter(|(is_selected, _)| *is_selected);
        match (selected.next(), selected.next()) {
            (Some((_, only_kind)), None) => Some(only_kind),
            _ => None,
        }
    }

    /// Returns the item's condition, or `None` if it has none or an invalid one.
    fn condition(
        &self,
        at: impl Fn() -> String,
        errors: &mut ValidationErrors,
    ) -> Option<Condition> {
        let (field, condition) = match (&self.if_match, &self.if_none_match) {
            (None, None) => return None,
            (Some(_), Some(_)) => {
                ("if_none_match", Err("if_match and if_none_match cannot be combined"))
            }
            (Some(IfMatch::Revision(revision)), None) => {
                ("if_match", Ok(Condition::Revision(Revision(*revision))))
            }
            (Some(IfMatch::Tag(tag)), None) => ("if_match", conditions::if_match(tag)),
            (None, Some(tag)) => ("if_none_match", conditions::if_none_match(tag)),
        };

        json::ok_or_record(condition, || json::pointer(&at(), field), errors)
    }

    fn reject_metadata_without_value(
        &self,
        at: impl Fn() -> String,
        errors: &mut ValidationErrors,
    ) {
        if self.is_put() {
            return;
        }

        if let Some(field) = self.metadata.first_field {
            reject_field(&at(), field, "a value", errors);
        } else if self.redis_name.is_some() {
            reject_field(&at(), "redis_name", "a value", errors);
        }
    }

    fn reject_options_of_other_kinds(
        &self,
        kind: ItemKind,
        at: impl Fn() -> String,
        errors: &mut ValidationErrors,
    ) {
        if self.value.encoding.is_some() && kind != ItemKind::Put {
            reject_field(&at(), "encoding", "a value", errors);
        }
        if self.value.content_type.is_some() && kind != ItemKind::Put {
            reject_field(&at(), "content_type", "a value", errors);
        }
        if self.ttl.is_some() && !matches!(kind, ItemKind::Put | ItemKind::Patch) {
            reject_field(&at(), "ttl", "a value", errors);
        }
        if self.initial_ttl.is_some() && kind != ItemKind::Patch {
            reject_field(&at(), "initial_ttl", "an increment", errors);
        }
    }

    fn into_mutation(
        self,
        kind: ItemKind,
        at: impl Fn() -> String,
        errors: &mut ValidationErrors,
    ) -> Option<Mutation> {
        match kind {
            ItemKind::Put => {
                let value = self.value.validate(&at, errors);
                let expiry = self.metadata.expiry_for_put(self.ttl, &at, errors);
                Some(Mutation::put(value?, expiry))
            }
            ItemKind::Patch => {
                let Self { merge, increment, ttl, initial_ttl, .. } = self;
                let patch = PatchInput { merge, increment, ttl, initial_ttl };
                let (edit, expiry) = patch.validate(&at(), errors)?;
                // `parse_batch` sets the size limit after all items have been validated.
                Some(Mutation::Patch(Patch { edit, expiry, value_bytes_max: 0 }))
            }
            ItemKind::Delete => Some(Mutation::Delete),
            ItemKind::Check => Some(Mutation::Check),
        }
    }
}

/// Records that `field` is only allowed together with `required`.
fn reject_field(at: &str, field: &str, required: &str, errors: &mut ValidationErrors) {
    let detail = format!("this field is only allowed in an item with {required}");
    errors.push(json::pointer(at, field), detail);
}
