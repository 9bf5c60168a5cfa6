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

/// The fields that point to the next page of an API response, in lowercase and without underscores.
const NEXT_PAGE_FIELDS: [&str; 6] =
    ["hasmore", "next", "nextcursor", "nexttoken", "nextpagetoken", "lastevaluatedkey"];
/// The values of those fields on the last page.
const NO_NEXT_PAGE_VALUES: [&str; 4] = ["null", "false", "0", "\"\""];

/// Passes every field of an object such as `{"hero": "batman"}` to the batcher as an entry.
pub(super) fn read_map(
    json: &mut JsonReader<'_>,
    parse_mode: impl Fn() -> Lines,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    json.open(b'{')?;
    while let Some(key) = json.next_field()? {
        let item = JsonItem { json: item_json(&key, json.value()?), warning: None };
        push_item(Ok(item), parse_mode(), batcher)?;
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
        let item = JsonItem { json: json::on_one_line(json.value()?), warning: None };
        push_item(Ok(item), parse_mode(), batcher)?;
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
    if let Some(rows_field) = &source.rows_field {
        return read_pages(json, source, rows_field, &parse_mode, batcher);
    }

    while json.peek()?.is_some() {
        read_row_or_array(json, source, &parse_mode, batcher)?;
    }
    Ok(())
}

/// Reads a sequence of objects that have their rows in `rows_field`.
fn read_pages(
    json: &mut JsonReader<'_>,
    source: &RowSource,
    rows_field: &str,
    parse_mode: &impl Fn() -> Lines,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    let mut pages_without_rows = 0;
    let mut next_page_field = None;

    while json.peek()?.is_some() {
        let page = read_page(json, source, rows_field, parse_mode, batcher)?;
        next_page_field = page.next_page_field;
        if !page.has_rows {
            pages_without_rows += 1;
        }
    }

    if pages_without_rows > 0 {
        let pages = kvstore_text::counted(pages_without_rows, "page", "pages");
        batcher.note(format!("skipped {pages} without the field {rows_field:?}"))?;
    }
    if let Some(name) = next_page_field {
        batcher.note(format!(
            "the field {name:?} of the last page shows that more rows follow; import the remaining \
             pages too"
        ))?;
    }
    Ok(())
}

#[derive(Default)]
struct PageSummary {
    has_rows: bool,
    /// The name of a field that shows that another page follows.
    next_page_field: Option<String>,
}

/// Passes the rows of one page to the batcher.
fn read_page(
    json: &mut JsonReader<'_>,
    source: &RowSource,
    rows_field: &str,
    parse_mode: &impl Fn() -> Lines,
    batcher: &mut Batcher,
) -> anyhow::Result<PageSummary> {
    let mut page = PageSummary::default();

    json.open(b'{')?;
    while let Some(name) = json.next_field()? {
        if name == rows_field {
            page.has_rows = true;
            read_row_or_array(json, source, parse_mode, batcher)?;
            continue;
        }

        let value = json.value()?;
        if announces_next_page(&name, value) {
            page.next_page_field = Some(name);
        }
    }
    Ok(page)
}

fn read_row_or_array(
    json: &mut JsonReader<'_>,
    source: &RowSource,
    parse_mode: &impl Fn() -> Lines,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    if json.peek()? != Some(b'[') {
        return push_item(source.item(json.value()?), parse_mode(), batcher);
    }

    json.open(b'[')?;
    while let Some(row) = json.next_element()? {
        push_item(source.item(row), parse_mode(), batcher)?;
    }
    Ok(())
}

fn announces_next_page(name: &str, json: &str) -> bool {
    let name = name.to_ascii_lowercase().replace('_', "");
    NEXT_PAGE_FIELDS.contains(&name.as_str()) && !NO_NEXT_PAGE_VALUES.contains(&json)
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
    fn item(&self, row: &str) -> Result<JsonItem, String> {
        let name = &self.key;
        let key_json =
            key_path(name).iter().try_fold(row, |json, field| RawFields::parse(json)?.get(field));
        let key_json = key_json.ok_or_else(|| format!("the row has no field {name:?}"))?;

        let key = if is_number(key_json) {
            Some(key_json.to_owned())
        } else {
            serde_json::from_str::<String>(key_json).ok()
        };

        match key {
            Some(key) if key.is_empty() => Err(format!("the field {name:?} is empty")),
            Some(key) => Ok(JsonItem {
                json: item_json(&key, &self.document(row)),
                warning: key_warning(&key),
            }),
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

        let RawFields(fields) = RawFields::parse(&row).unwrap_or_default();
        let path = key_path(&self.key);
        let others = fields.iter().filter(|(name, _)| path.first() != Some(name));
        json::object(others.map(|(name, json)| (name.as_str(), json.get())))
    }
}

struct JsonItem {
    json: String,
    /// A warning about the key.
    warning: Option<&'static str>,
}

fn item_json(key: &str, value: &str) -> String {
    format!("{{\"key\":{},\"value\":{value}}}", json::string(key))
}

fn push_item(
    item: Result<JsonItem, String>,
    parse_mode: Lines,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    let mut json = Vec::new();
    let (parsed, data_loss) = match item {
        Ok(item) => {
            let (parsed, data_loss) = parse_line(item.json.as_bytes(), parse_mode, &mut json);
            (parsed, data_loss.or(item.warning))
        }
        Err(reason) => (ParsedLine::Invalid(reason), None),
    };
    batcher.push(SourceRecord::from_entry(parsed, data_loss))
}
