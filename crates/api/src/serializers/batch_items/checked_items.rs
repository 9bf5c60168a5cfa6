//! Validates the items of a batch one by one, and keeps either each item or its errors.

use kvstore_service::LongName;
use kvstore_types::Item;

use super::draft_item::DraftItem;
use crate::{problem::ValidationErrors, serializers::redis_name::read_redis_name};

/// The items so far. Each is validated as soon as it is parsed, because a draft is large.
#[derive(Default)]
pub(super) struct CheckedItems {
    pub(super) valid: Vec<Item>,
    /// The index in the request of each valid item. If only item 1 of three is invalid, this is
    /// `[0, 2]`.
    pub(super) positions: Vec<usize>,
    /// The original Redis names from the items' `redis_name` fields.
    pub(super) names: Vec<LongName>,
    /// The number of items so far, including the invalid ones.
    pub(super) count: usize,
    pub(super) errors: ValidationErrors,
}

impl CheckedItems {
    pub(super) fn add(&mut self, draft: DraftItem<'_>) {
        let index = self.count;
        self.count += 1;

        let redis_name = draft.redis_name;
        let Some(item) = draft.validate(index, &mut self.errors) else { return };
        if let Some(raw) = redis_name {
            let at = format!("/items/{index}");
            self.names.extend(read_redis_name(raw, &item.key, &at, &mut self.errors));
        }

        self.positions.push(index);
        self.valid.push(item);
    }

    /// Counts an item that could not be read, so that later items keep their index.
    pub(super) const fn skip(&mut self) {
        self.count += 1;
    }
}
