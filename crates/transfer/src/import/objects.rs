//! Reads JSON formats other than NDJSON items: a single object of keys and values, pretty-printed
//! items, and rows exported from another database.

use kvstore_client::Lines;

use super::{
    batcher::{Batcher, ParsedLine, SourceRecord},
    json_reader::JsonReader,
    lines::parse_line,
    suspect_keys::key_warning,
};
use crate::{
    json::{self, RawFields},
    table::number::is_number,
};

/// Passes every field of an object such as `{"hero": "batman"}` to the batcher as an entry.
pub(super) fn read_map(
    json: &mut JsonReader<'_>,
    parse_mode: impl Fn() -> Lines,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    json.open(b'{')?;
    while let Some(key) = json.next_field()? {
        push_item(Ok((item(&key, json.value()?), None)), parse_mode(), batcher)?;
    }
    Ok(json.end()?)
}

/// Passes a sequence of pretty-printed items, such as the output of `jq`, to the batcher.
pub(super) fn read_indented(
    json: &mut JsonReader<'_>,
    parse_mode: impl Fn() -> Lines,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    while json.peek()?.is_some() {
        push_item(Ok((json::on_one_line(json.value()?), None)), parse_mode(), batcher)?;
    }
    Ok(())
}

/// Describes where the rows are in the input and how to build their keys.
pub(super) struct RowSource {
    /// The field that contains the key, as a name or a JSON pointer.
    pub(super) key: String,
    pub(super) keeps_key_field: bool,
    /// The field that contains the rows, if the input consists of API response pages.
    pub(super) rows_field: Option<String>,
}

/// Passes every row to the batcher as one document. The input is a sequence of rows, arrays of
/// rows, or pages.
pub(super) fn read_rows(
    json: &mut JsonReader<'_>,
    source: &RowSource,
    parse_mode: impl Fn() -> Lines,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    let mut pages_without_rows = 0;
    let mut next_page_field = None;
    let mut read_next = |json: &mut JsonReader<'_>| {
        if json.peek()? != Some(b'[') {
            return push_item(source.item(json.value()?), parse_mode(), batcher);
        }
        json.open(b'[')?;
        while let Some(row) = json.next_element()? {
            push_item(source.item(row), parse_mode(), batcher)?;
        }
        Ok(())
    };
    while json.peek()?.is_some() {
        let Some(rows_field) = &source.rows_field else {
            read_next(json)?;
            continue;
        };
        json.open(b'{')?;
        let mut has_rows = false;
        next_page_field = None;
        while let Some(name) = json.next_field()? {
            if name == *rows_field {
                has_rows = true;
                read_next(json)?;
            } else if announces_next_page(&name, json.value()?) {
                next_page_field = Some(name);
            }
        }
        pages_without_rows += u64::from(!has_rows);
    }
    if let (Some(name), 1..) = (&source.rows_field, pages_without_rows) {
        let pages = kvstore_text::counted(pages_without_rows, "page", "pages");
        batcher.note(format!("skipped {pages} without the field {name:?}"))?;
    }
    if let Some(name) = next_page_field {
        batcher.note(format!(
            "the field {name:?} of the last page shows that more rows follow; import the remaining \
             pages too"
        ))?;
    }
    Ok(())
}

fn announces_next_page(name: &str, json: &str) -> bool {
    let names = ["hasmore", "next", "nextcursor", "nexttoken", "nextpagetoken", "lastevaluatedkey"];
    names.contains(&name.to_ascii_lowercase().replace('_', "").as_str())
        && !["null", "false", "0", "\"\""].contains(&json)
}

/// Splits a field name or JSON pointer into the path of a row's key.
pub(super) fn key_path(key: &str) -> Vec<String> {
    match key.strip_prefix('/') {
        Some(pointer) => {
            pointer.split('/').map(|name| name.replace("~1", "/").replace("~0", "~")).collect()
        }
        None => vec![key.to_owned()],
    }
}

impl RowSource {
    fn item(&self, row: &str) -> Result<ItemWithWarning, String> {
        let name = &self.key;
        let key =
            key_path(name).iter().try_fold(row, |json, name| RawFields::parse(json)?.get(name));
        let key = key.ok_or_else(|| format!("the row has no field {name:?}"))?;

        let key = if is_number(key) {
            Some(key.to_owned())
        } else {
            serde_json::from_str::<String>(key).ok()
        };

        match key {
            Some(key) if key.is_empty() => Err(format!("the field {name:?} is empty")),
            Some(key) => Ok((item(&key, &self.document(row)), key_warning(&key))),
            None => Err(format!(
                "the field {name:?} is not a string or a number; specify a nested field, for \
                 example --key '/_id/$oid'"
            )),
        }
    }

    fn document(&self, row: &str) -> String {
        let row = json::on_one_line(row);
        if self.keeps_key_field {
            return row;
        }
        let (RawFields(fields), path) =
            (RawFields::parse(&row).unwrap_or_default(), key_path(&self.key));
        let others = fields.iter().filter(|(name, _)| path.first() != Some(name));
        json::object(others.map(|(name, json)| (name.as_str(), json.get())))
    }
}

/// The JSON of an item, and a warning about its key.
type ItemWithWarning = (String, Option<&'static str>);

fn item(key: &str, value: &str) -> String {
    format!("{{\"key\":{},\"value\":{value}}}", json::string(key))
}

fn push_item(
    item: Result<ItemWithWarning, String>,
    parse_mode: Lines,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    let mut json = Vec::new();
    let (parsed, data_loss) = match item {
        Ok((item, warning)) => {
            let (parsed, data_loss) = parse_line(item.as_bytes(), parse_mode, &mut json);
            (parsed, data_loss.or(warning))
        }
        Err(reason) => (ParsedLine::Invalid(reason), None),
    };
    batcher.push(SourceRecord::from_entry(parsed, data_loss))
}
