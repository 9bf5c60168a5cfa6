//! Converts a JSON row, such as `{"id": "a", "age": 1}`, to an item whose key comes from the field
//! that `--key` names.

use super::suspect_keys::key_warning;
use crate::{
    json::{self, RawFields},
    table::number::is_number,
};

/// Describes where the rows are in the input and how to build their keys.
#[derive(Clone)]
pub(crate) struct RowSource {
    /// The field that contains the key, as a name or a JSON pointer.
    pub(crate) key: String,
    pub(crate) keeps_key_field: bool,
    /// The field that contains the rows, if the input consists of API response pages.
    pub(crate) rows_field: Option<String>,
}

pub(crate) struct JsonItem {
    pub(crate) json: String,
    /// A warning about the key.
    pub(crate) warning: Option<&'static str>,
}

impl RowSource {
    pub(crate) fn item(&self, row: &str) -> Result<JsonItem, String> {
        let name = &self.key;
        let mut key_json = row;
        for field in key_path(name) {
            let value = RawFields::parse(key_json).and_then(|fields| fields.get(&field));
            key_json = value.ok_or_else(|| format!("the row has no field {name:?}"))?;
        }

        let key = if is_number(key_json) {
            key_json.to_owned()
        } else if let Ok(text) = serde_json::from_str::<String>(key_json) {
            text
        } else {
            return Err(format!(
                "the field {name:?} is not a string or a number; specify a nested field, for \
                 example --key '/_id/$oid'"
            ));
        };
        if key.is_empty() {
            return Err(format!("the field {name:?} is empty"));
        }

        Ok(JsonItem { json: item_json(&key, &self.document(row)), warning: key_warning(&key) })
    }

    /// Returns the row without its key field, unless that field is kept. For a nested key, the
    /// whole top-level field that contains it is removed.
    fn document(&self, row: &str) -> String {
        let row = json::on_one_line(row);
        if self.keeps_key_field {
            return row;
        }

        let RawFields(fields) = RawFields::parse(&row).unwrap_or_default();
        let path = key_path(&self.key);
        let others = fields.iter().filter(|(name, _)| path.first() != Some(name));
        json::object(others.map(|(name, json)| (name.as_str(), json.get())))
    }
}

/// Splits a field name or JSON pointer into the path of a row's key.
pub(crate) fn key_path(key: &str) -> Vec<String> {
    match key.strip_prefix('/') {
        Some(pointer) => {
            pointer.split('/').map(|name| name.replace("~1", "/").replace("~0", "~")).collect()
        }
        None => vec![key.to_owned()],
    }
}

pub(crate) fn item_json(key: &str, value: &str) -> String {
    format!("{{\"key\":{},\"value\":{value}}}", json::string(key))
}
