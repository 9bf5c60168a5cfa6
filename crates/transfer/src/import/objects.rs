//! JSON beside lines of items as a source: one object of keys and values, indented items, and the rows of another database.

use kvstore_client::Lines;

use super::{
    batcher::{Batcher, ParsedLine, SourceRecord},
    json_reader::JsonReader,
    lines::parse_line,
};
use crate::{
    json::{self, RawFields},
    table::number::is_number,
};

/// Gives every member of `{"hero": "batman"}` to the batcher.
pub(super) fn read_map(
    json: &mut JsonReader<'_>,
    lines: impl Fn() -> Lines,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    json.open(b'{')?;
    while let Some(key) = json.next_field()? {
        push_item(Ok(item(&key, json.value()?)), lines(), batcher)?;
    }
    Ok(json.end()?)
}

/// Gives items that follow each other over several lines each, as `jq` writes them, to the batcher.
pub(super) fn read_indented(
    json: &mut JsonReader<'_>,
    lines: impl Fn() -> Lines,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    while json.peek()?.is_some() {
        push_item(Ok(json::on_one_line(json.value()?)), lines(), batcher)?;
    }
    Ok(())
}

/// Where rows are, and what their keys are made of.
pub(super) struct RowSource {
    /// A member, or a JSON pointer.
    pub(super) key: String,
    pub(super) prefix: String,
    /// The member that holds the rows, where the input is pages of an API.
    pub(super) rows_field: Option<String>,
}

/// Gives every row to the batcher, whole. Rows follow each other, or are in arrays or pages that do.
pub(super) fn read_rows(
    json: &mut JsonReader<'_>,
    source: &RowSource,
    lines: impl Fn() -> Lines,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    batcher.report_repeated_keys();
    let mut read_next = |json: &mut JsonReader<'_>| {
        if json.peek()? != Some(b'[') {
            return push_item(source.item(json.value()?), lines(), batcher);
        }
        json.open(b'[')?;
        while let Some(row) = json.next_element()? {
            push_item(source.item(row), lines(), batcher)?;
        }
        Ok(())
    };
    while json.peek()?.is_some() {
        let Some(rows_field) = &source.rows_field else {
            read_next(json)?;
            continue;
        };
        json.open(b'{')?;
        while let Some(name) = json.next_field()? {
            if name == *rows_field {
                read_next(json)?;
            } else {
                json.value()?;
            }
        }
    }
    Ok(())
}

/// The names that lead to the key of a row.
pub(super) fn path(key: &str) -> Vec<String> {
    match key.strip_prefix('/') {
        Some(pointer) => {
            pointer.split('/').map(|name| name.replace("~1", "/").replace("~0", "~")).collect()
        }
        None => vec![key.to_owned()],
    }
}

impl RowSource {
    fn item(&self, row: &str) -> Result<String, String> {
        let name = &self.key;
        let key = path(name).iter().try_fold(row, |json, name| RawFields::parse(json)?.get(name));
        let key = key.ok_or_else(|| format!("the row has no member {name:?}"))?;
        let key = if is_number(key) {
            Some(key.to_owned())
        } else {
            serde_json::from_str::<String>(key).ok()
        };
        match key {
            Some(key) if key.is_empty() => Err(format!("the member {name:?} is empty")),
            Some(key) => Ok(item(&format!("{}{key}", self.prefix), &json::on_one_line(row))),
            None => Err(format!(
                "the member {name:?} is neither a string nor a number; name one within it, as in --key '/_id/$oid'"
            )),
        }
    }
}

fn item(key: &str, value: &str) -> String {
    format!("{{\"key\":{},\"value\":{value}}}", json::string(key))
}

fn push_item(
    item: Result<String, String>,
    lines: Lines,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    let mut json = Vec::new();
    let (parsed, data_loss) = match item {
        Ok(item) => parse_line(item.as_bytes(), lines, &mut json),
        Err(reason) => (ParsedLine::Invalid(reason), None),
    };
    batcher.push(SourceRecord::entry(parsed, data_loss))
}
