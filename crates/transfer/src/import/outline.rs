//! Summarizes the structure of the first JSON object in an input, with just enough detail for
//! format detection. The object may turn out to be one of these:
//!
//! - An item, which is one entry, such as `{"key": "a", "value": 1}`.
//! - A batch, whose only field is the array `items`.
//! - A response of etcd.
//! - A page of an API response, which has one array of objects. Those objects are the rows.
//! - A map, whose field names are the keys, such as `{"a": 1, "b": 2}`.
//!
//! The predicates can overlap, and the caller decides which one takes precedence.

use super::{
    json_reader::{JsonReadError, JsonReader},
    wrapped_map::MapShape,
};
use crate::json::RawFields;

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
/// The fields that identify an entry from Consul's HTTP API.
const CONSUL_API_FIELDS: [&str; 3] = ["Key", "Value", "Flags"];
const ETCD_FIELDS: [&str; 4] = ["header", "kvs", "count", "more"];
/// Common pagination fields of API responses, in lowercase and without underscores.
const PAGINATION_FIELDS: [&str; 12] = [
    "page",
    "perpage",
    "count",
    "total",
    "totalitems",
    "totalcount",
    "totalrows",
    "offset",
    "hasmore",
    "next",
    "nextcursor",
    "nextpagetoken",
];

#[derive(Debug, Default)]
pub(super) struct ObjectOutline {
    field_count: u64,
    /// The number of fields that do not occur in items. `non_etcd_fields` counts those that do not
    /// occur in an etcd response.
    non_item_fields: u64,
    non_etcd_fields: u64,
    has_key: bool,
    has_value: bool,
    /// Whether the object has an `append` field, which holds elements of a collection.
    has_append: bool,
    first_field_is_key_or_value: bool,
    /// The number of fields that are among [`CONSUL_API_FIELDS`].
    consul_api_fields: usize,
    has_items: bool,
    has_etcd_header_or_kvs: bool,
    has_paging: bool,
    /// The number of fields that are arrays of objects. `row_array` is the name of the last one.
    row_arrays: u64,
    row_array: Option<String>,
    /// Whether the object has the key field that was passed to `read`.
    pub(super) has_row_key_field: bool,
    pub(super) spans_lines: bool,
    pub(super) shape: MapShape,
}

impl ObjectOutline {
    /// Reads an object to its end. After an error, the outline describes the fields read so far.
    pub(super) fn read(
        &mut self,
        json: &mut JsonReader<'_>,
        key_field: Option<&str>,
    ) -> Result<(), JsonReadError> {
        json.open(b'{')?;
        let first_line = json.line();

        while let Some(name) = json.next_field()? {
            self.record_field(&name);
            self.has_row_key_field |= key_field == Some(&name);

            if json.peek()? == Some(b'[') {
                self.read_array(json, name)?;
            } else {
                self.record_value(&name, json.value()?);
            }
        }

        self.spans_lines = json.line() > first_line;
        Ok(())
    }

    /// Returns whether the object has `key` and either `value` or `append`, or comes from Consul's
    /// HTTP API. It may still be an invalid item.
    pub(super) const fn is_item(&self) -> bool {
        let is_kvstore_item = self.has_key && (self.has_value || self.has_append);
        let is_consul_entry = self.consul_api_fields == CONSUL_API_FIELDS.len();
        is_kvstore_item || is_consul_entry
    }

    /// Returns whether the object could be an item that lacks `key` or `value`. It could also be a
    /// map that contains a key with one of those names.
    pub(super) const fn resembles_item(&self) -> bool {
        let has_key_or_value = self.has_key || self.has_value;
        let has_mostly_item_fields = self.non_item_fields <= 1;
        self.first_field_is_key_or_value || (has_key_or_value && has_mostly_item_fields)
    }

    /// Returns whether the object resembles an item and has only item fields.
    pub(super) const fn is_incomplete_item(&self) -> bool {
        self.resembles_item() && self.non_item_fields == 0
    }

    /// Returns whether the object is the body of a batch request.
    pub(super) const fn is_batch(&self) -> bool {
        self.has_items && self.field_count == 1
    }

    pub(super) const fn is_etcd(&self) -> bool {
        self.has_etcd_header_or_kvs && self.non_etcd_fields == 0
    }

    /// Returns the field that contains the rows, if the object looks like a page of an API
    /// response.
    pub(super) fn paginated_rows_field(&self) -> Option<&str> {
        self.rows_field().filter(|name| self.has_paging || name.eq_ignore_ascii_case("items"))
    }

    /// Returns the field that is an array of objects, if there is exactly one.
    pub(super) fn rows_field(&self) -> Option<&str> {
        if self.row_arrays == 1 { self.row_array.as_deref() } else { None }
    }

    fn record_field(&mut self, name: &str) {
        self.shape.record_name(name);
        self.has_key |= name == "key";
        self.has_value |= name == "value";
        if self.field_count == 0 {
            self.first_field_is_key_or_value = matches!(name, "key" | "value");
        }
        self.field_count += 1;

        if CONSUL_API_FIELDS.contains(&name) {
            self.consul_api_fields += 1;
        }
        if !ITEM_FIELDS.contains(&name) {
            self.non_item_fields += 1;
        }
        if !ETCD_FIELDS.contains(&name) {
            self.non_etcd_fields += 1;
        }

        let normalized = name.to_ascii_lowercase().replace('_', "");
        self.has_paging |= PAGINATION_FIELDS.contains(&normalized.as_str());
    }

    /// Records the value of a field that is not an array.
    fn record_value(&mut self, name: &str, value: &str) {
        self.shape.record_value(value);

        match name {
            "append" => self.has_append |= has_any_field(value, &["elements"]),
            "header" => {
                self.has_etcd_header_or_kvs |= has_any_field(value, &["revision", "cluster_id"]);
            }
            _ => {}
        }
    }

    fn read_array(&mut self, json: &mut JsonReader<'_>, name: String) -> Result<(), JsonReadError> {
        self.has_items |= name == "items";
        self.has_etcd_header_or_kvs |= name == "kvs";

        json.open(b'[')?;
        let mut has_objects = false;
        while let Some(element) = json.next_element()? {
            has_objects |= element.starts_with('{');
        }

        if has_objects {
            self.row_arrays += 1;
            self.row_array = Some(name);
        }
        Ok(())
    }
}

/// Returns whether a JSON value is an object with at least one of these fields.
fn has_any_field(json: &str, names: &[&str]) -> bool {
    RawFields::parse(json).is_some_and(|fields| names.iter().any(|name| fields.get(name).is_some()))
}
