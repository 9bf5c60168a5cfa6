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

use super::{item_evidence::ItemEvidence, wrapped_map::MapShape};
use crate::{
    import::json_reader::{JsonReadError, JsonReader},
    json::RawFields,
    library_line::LIBRARY_FIELD,
};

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
    has_items_array: bool,
    /// Whether the object has the key field that was passed to `read`.
    pub(super) has_row_key_field: bool,
    pub(super) spans_lines: bool,
    pub(super) item: ItemEvidence,
    etcd: EtcdEvidence,
    page: PageEvidence,
    pub(super) shape: MapShape,
}

#[derive(Debug, Default)]
struct EtcdEvidence {
    has_header_or_kvs: bool,
    /// Whether any field is not among [`ETCD_FIELDS`].
    has_foreign_field: bool,
}

#[derive(Debug, Default)]
struct PageEvidence {
    has_pagination_field: bool,
    /// The number of fields that are arrays of objects.
    row_arrays: u64,
    last_row_array: Option<String>,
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

    fn record_field(&mut self, name: &str) {
        self.shape.record_name(name);
        self.item.record_name(name);
        self.field_count += 1;
        self.etcd.has_foreign_field |= !ETCD_FIELDS.contains(&name);

        let normalized = name.to_ascii_lowercase().replace('_', "");
        self.page.has_pagination_field |= PAGINATION_FIELDS.contains(&normalized.as_str());
    }

    fn read_array(&mut self, json: &mut JsonReader<'_>, name: String) -> Result<(), JsonReadError> {
        self.has_items_array |= name == "items";
        self.etcd.has_header_or_kvs |= name == "kvs";

        json.open(b'[')?;
        let mut has_objects = false;
        while let Some(element) = json.next_element()? {
            has_objects |= element.starts_with('{');
        }

        if has_objects {
            self.page.row_arrays += 1;
            self.page.last_row_array = Some(name);
        }
        Ok(())
    }

    /// Records the value of a field that is not an array.
    fn record_value(&mut self, name: &str, value: &str) {
        self.shape.record_value(value);

        if name == "append" && has_any_field(value, &["elements"]) {
            self.item.record_append();
        }
        if name == LIBRARY_FIELD && value.starts_with("\"#!") {
            self.item.record_library();
        }
        if name == "header" && has_any_field(value, &["revision", "cluster_id"]) {
            self.etcd.has_header_or_kvs = true;
        }
    }

    /// Returns whether the object is the body of a batch request.
    pub(super) const fn is_batch(&self) -> bool {
        self.has_items_array && self.field_count == 1
    }

    pub(super) const fn is_etcd(&self) -> bool {
        self.etcd.has_header_or_kvs && !self.etcd.has_foreign_field
    }

    /// Returns the field that contains the rows, if the object looks like a page of an API
    /// response.
    pub(super) fn paginated_rows_field(&self) -> Option<&str> {
        let name = self.rows_field()?;
        let is_page = self.page.has_pagination_field || name.eq_ignore_ascii_case("items");
        is_page.then_some(name)
    }

    /// Returns the field that is an array of objects, if there is exactly one.
    pub(super) fn rows_field(&self) -> Option<&str> {
        if self.page.row_arrays == 1 { self.page.last_row_array.as_deref() } else { None }
    }
}

/// Returns whether a JSON value is an object with at least one of these fields.
fn has_any_field(json: &str, names: &[&str]) -> bool {
    RawFields::parse(json).is_some_and(|fields| names.iter().any(|name| fields.get(name).is_some()))
}
