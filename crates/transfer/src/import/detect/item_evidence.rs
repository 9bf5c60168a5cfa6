//! Judges by its field names whether the first JSON object of an input is an item, such as
//! `{"key": "a", "value": 1}`, rather than a map or a row.

/// The field names that occur in kvstore items and in the items of other supported programs.
const ITEM_FIELDS: [&str; 20] = [
    "key",
    "value",
    "encoding",
    "content_type",
    "ttl",
    "expires_at",
    "version",
    "revision",
    "created_at",
    "updated_at",
    "db",
    "type",
    "size",
    "flags",
    "base64",
    "expiration",
    "expiration_ttl",
    "metadata",
    "versionstamp",
    "namespace",
];

#[derive(Debug, Default)]
pub(super) struct ItemEvidence {
    fields: u64,
    /// The number of fields that are not among [`ITEM_FIELDS`].
    foreign_fields: u64,
    starts_with_key_or_value: bool,
    has_key: bool,
    has_value: bool,
    has_key_in_any_case: bool,
    has_value_in_any_case: bool,
    has_append: bool,
    has_library: bool,
}

impl ItemEvidence {
    pub(super) fn record_name(&mut self, name: &str) {
        if self.fields == 0 {
            self.starts_with_key_or_value = matches!(name, "key" | "value");
        }
        self.fields += 1;
        self.has_key |= name == "key";
        self.has_value |= name == "value";
        self.has_key_in_any_case |= name.eq_ignore_ascii_case("key");
        self.has_value_in_any_case |= name.eq_ignore_ascii_case("value");

        if !ITEM_FIELDS.contains(&name) {
            self.foreign_fields += 1;
        }
    }

    /// Records an `append` field that holds elements of a collection.
    pub(super) const fn record_append(&mut self) {
        self.has_append = true;
    }

    /// Records a field that holds a library of Redis functions.
    pub(super) const fn record_library(&mut self) {
        self.has_library = true;
    }

    /// Returns whether the object has `key` and either `value` or `append`, or is a library. It may
    /// still be an invalid item, because only Consul's HTTP API may capitalize these names.
    pub(super) const fn is_complete(&self) -> bool {
        let is_item = self.has_key_in_any_case && (self.has_value_in_any_case || self.has_append);
        let is_library = self.has_library && self.fields == 1;
        is_item || is_library
    }

    /// Returns whether the object could be an item that lacks `key` or `value`. It could also be a
    /// map that contains a key with one of those names.
    pub(super) const fn is_possible(&self) -> bool {
        let has_key_or_value = self.has_key || self.has_value;
        let has_mostly_item_fields = self.foreign_fields <= 1;
        self.starts_with_key_or_value || (has_key_or_value && has_mostly_item_fields)
    }

    pub(super) const fn has_only_item_fields(&self) -> bool {
        self.foreign_fields == 0
    }
}
