//! Reads JSON formats other than NDJSON items: a single object of keys and values, pretty-printed
//! items, and rows exported from another database.
//!
//! `parse_mode` tells whether an item is a put or an entry with metadata. It is called for each
//! item, because the mode of a put includes the current time, against which expiry is checked.

use kvstore_client::Lines;

use super::{
    batcher::Batcher,
    json_reader::JsonReader,
    lines::parser::parse_line,
    loss::Loss,
    record::{ParsedLine, SourceRecord},
    rows::json::{JsonItem, RowSource, item_json},
};
use crate::json;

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
    while json.peek_document()?.is_some() {
        let item = JsonItem { json: json::on_one_line(json.value()?), warning: None };
        push_item(Ok(item), parse_mode(), batcher)?;
    }
    Ok(())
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

    while json.peek_document()?.is_some() {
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

    while json.peek_document()?.is_some() {
        let page = read_page(json, source, rows_field, parse_mode, batcher)?;
        next_page_field = page.next_page_field;
        if !page.has_rows {
            pages_without_rows += 1;
        }
    }

    if pages_without_rows > 0 {
        let pages = kvstore_text::counted(pages_without_rows, "page", "pages");
        let reason = format!("it has {pages} without the field {rows_field:?}");
        batcher.report_loss(Loss::UnseenKeys, reason)?;
    }
    if let Some(name) = next_page_field {
        let reason = format!(
            "the field {name:?} of the last page shows that more rows follow; import the remaining \
             pages too"
        );
        batcher.report_loss(Loss::UnseenKeys, reason)?;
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

fn push_item(
    item: Result<JsonItem, String>,
    parse_mode: Lines,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    let mut json = Vec::new();
    let parsed = match item {
        Ok(item) => parse_line(item.json.as_bytes(), parse_mode, &mut json).or_note(item.warning),
        Err(reason) => ParsedLine::Invalid(reason),
    };
    batcher.push(SourceRecord::from_entry(parsed))
}
