//! Format detection. An object is read to its end before it is judged, so that no form is guessed from one member, and nothing is stored
//! of an object that is cut off or is the first of many rows.

use std::{
    io::{BufRead, Read},
    path::Path,
};

use anyhow::{Context, anyhow, bail, ensure};

use super::{
    input::Input,
    json_reader::{JsonError, JsonReader},
    objects::{RowSource, path},
    outline::Outline,
    row_options::RowOptions,
    table::Header,
};
use crate::{limits::IMPORT_HEADER_BYTES_MAX, text_encoding::without_mark};

/// The format of an import's input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Ndjson,
    Etcd,
    Consul,
    Map,
    Csv,
}

/// A format, with all that its reader needs.
pub(super) enum Form {
    Lines,
    IndentedItems,
    Rows(RowSource),
    Map,
    Etcd,
    Consul,
    Table(Header),
}

/// Files that are no text, by their first bytes.
const SIGNATURES: [(&[u8], &str); 5] = [
    (
        b"PK\x03\x04",
        "a workbook, or another ZIP archive: save the sheet as \"CSV UTF-8\", or unpack it",
    ),
    (b"\xd0\xcf\x11\xe0", "a workbook: save the sheet as \"CSV UTF-8\""),
    (
        b"REDIS00",
        "a dump of Redis: start a Redis with it, and import from there with --from-redis URL",
    ),
    (
        b"VALKEY0",
        "a dump of Valkey: start a Valkey with it, and import from there with --from-redis URL",
    ),
    (
        b"SQLite format 3\0",
        "a database of SQLite: write a table with `sqlite3 -csv -header`, and import that with --key",
    ),
];
const AS_ROWS: &str = "name the member with the key, as in --key id";

/// The form of an input, which can be read from its beginning afterwards.
pub(super) fn form_of(
    input: &mut Input,
    file: &Path,
    format: Option<Format>,
    args: &RowOptions,
) -> anyhow::Result<Form> {
    let first = match format {
        Some(Format::Etcd | Format::Consul | Format::Ndjson) if args.key.is_none() => None,
        _ => match input.look_ahead(|reader| Ok(JsonReader::new(reader)?.peek()?))? {
            None if format != Some(Format::Map) => return Ok(Form::Lines),
            first => first,
        },
    };
    let form = match (format, first) {
        (Some(Format::Etcd), _) => Form::Etcd,
        (Some(Format::Consul), _) => Form::Consul,
        (Some(Format::Map), _) => input.look_ahead(whole_map)?,
        (Some(Format::Csv), _) => input.look_ahead(|reader| of_text(reader, format, args))?,
        (_, Some(b'{')) => input.look_ahead(|reader| of_object(reader, file, args))?,
        (None, Some(byte)) if byte != b'[' => {
            input.look_ahead(|reader| of_text(reader, format, args))?
        }
        _ => rows(args, None).unwrap_or(Form::Lines),
    };
    let (is_table, has_rows) =
        (matches!(form, Form::Table(_)), matches!(form, Form::Table(_) | Form::Rows(_)));
    ensure!(
        is_table || !args.is_for_table(),
        "the input is JSON; --numbers, --delimiter and --decimal are for tables"
    );
    ensure!(
        has_rows || args.key.is_none(),
        "--key makes documents of rows, which this --format does not have"
    );
    ensure!(has_rows || args.prefix.is_none(), "--prefix is for tables, and for rows with --key");
    Ok(form)
}

fn rows(args: &RowOptions, within: Option<&str>) -> Option<Form> {
    Some(Form::Rows(RowSource {
        key: args.key.clone()?,
        prefix: args.prefix().to_owned(),
        within: within.map(str::to_owned),
    }))
}

fn whole_map(reader: &mut dyn BufRead) -> anyhow::Result<Form> {
    let mut json = JsonReader::new(reader)?;
    Outline::default()
        .read(&mut json, None)
        .and_then(|()| json.end())
        .context("the input is not one JSON object of keys and values")?;
    Ok(Form::Map)
}

fn of_object(reader: &mut dyn BufRead, file: &Path, args: &RowOptions) -> anyhow::Result<Form> {
    let (mut json, mut outline) = (JsonReader::new(reader)?, Outline::default());
    let wanted = args.key.as_deref().and_then(|key| path(key).into_iter().next());
    match outline.read(&mut json, wanted.as_deref()) {
        Ok(()) => {}
        // The reader of lines names the fault, and can pass over it.
        Err(JsonError::Syntax { .. })
            if wanted.is_none() && (outline.is_item() || outline.resembles_item()) =>
        {
            return Ok(Form::Lines);
        }
        Err(error @ JsonError::Syntax { .. }) => bail!("the input is not JSON: {error}"),
        Err(error) => return Err(error.into()),
    }
    if let Some(rows) = rows(args, outline.rows().filter(|_| !outline.has_wanted)) {
        return Ok(rows);
    }
    // Before anything more is waited for: a pipe may give its next line much later.
    let items = if outline.spans_lines { Form::IndentedItems } else { Form::Lines };
    if outline.is_item() {
        return Ok(items);
    }
    if outline.is_batch() {
        return Ok(Form::Lines);
    }
    let is_alone = json.peek()?.is_none();
    let is_named_lines = file
        .extension()
        .is_some_and(|end| end.eq_ignore_ascii_case("ndjson") || end.eq_ignore_ascii_case("jsonl"));
    let other = match outline.page_rows() {
        _ if !is_alone && outline.is_incomplete_item() => return Ok(items),
        _ if !is_alone => bail!(
            "the input has several objects, and the first has no \"key\" and \"value\": if they are rows, {AS_ROWS}; if they are items, \
             give --format ndjson"
        ),
        _ if outline.is_of_etcd() => return Ok(Form::Etcd),
        Some(name) => format!("a page with rows in {name:?}"),
        None if outline.resembles_item() => {
            "an item that lacks its \"key\" or \"value\", or a row".to_owned()
        }
        None if is_named_lines && !outline.spans_lines => "a single row".to_owned(),
        None => return Ok(Form::Map),
    };
    Err(anyhow!(
        "the input may be an object of keys and values, or {other}: give --format map for the first, or {AS_ROWS}"
    ))
}

fn of_text(
    reader: &mut dyn BufRead,
    format: Option<Format>,
    args: &RowOptions,
) -> anyhow::Result<Form> {
    let mut beginning = Vec::new();
    reader
        .take(IMPORT_HEADER_BYTES_MAX as u64)
        .read_to_end(&mut beginning)
        .map_err(JsonError::Read)?;
    if let Some((_, what)) =
        SIGNATURES.iter().find(|(signature, _)| beginning.starts_with(signature))
    {
        bail!("the input is {what}");
    }
    let (key, delimiter) = (args.key.as_deref(), args.dialect.delimiter);
    if let Some(header) = Header::find(&beginning, key, delimiter) {
        return Ok(Form::Table(header));
    }
    let is_table = format == Some(Format::Csv) || key.is_some() || args.is_for_table();
    let has_items =
        || without_mark(&beginning).split(|byte| *byte == b'\n').any(|line| line.starts_with(b"{"));
    if is_table || !has_items() {
        Header::refuse(&beginning, key, delimiter)?;
    }
    ensure!(
        !is_table,
        "the input has no header with two columns at least; name another sign between cells with --delimiter"
    );
    Ok(Form::Lines)
}
