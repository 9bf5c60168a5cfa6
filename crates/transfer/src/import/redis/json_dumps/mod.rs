//! Reads the JSON files of two dump tools, which have different layouts:
//!
//! - redis-dump writes an object for each key, which resembles an [item](crate::import), such as
//!   `{"db": 0, "key": "a", "type": "string", "value": "x"}`.
//! - redis-dump-load writes one map with a [wrapper](crate::import::detect::wrapped_map) around each
//!   value, such as `{"a": {"type": "string", "value": "x"}}`.

mod detect;
mod dumped_key;

use kvstore_client::Lines;
use kvstore_types::{CollectionKind, Timestamp};

pub(super) use self::detect::{JsonDumpLayout, detect};
use self::dumped_key::{DumpedKey, expiry_millis, parse_elements, parse_item, parse_wrapper};
use super::{
    visitor::{CollectionTrailer, RedisKey, RedisVisitor},
    writer::RedisWriter,
};
use crate::{
    import::{
        json_reader::JsonReader, lines::parser::parse_line, other_stores::decode_dumped_base64,
        record::ParsedLine,
    },
    json::on_one_line,
};

pub(super) fn read(
    json: &mut JsonReader<'_>,
    layout: JsonDumpLayout,
    writer: &mut RedisWriter<'_>,
) -> anyhow::Result<()> {
    match layout {
        JsonDumpLayout::Map => read_map(json, writer),
        JsonDumpLayout::Items => read_items(json, writer),
    }
}

fn read_map(json: &mut JsonReader<'_>, writer: &mut RedisWriter<'_>) -> anyhow::Result<()> {
    writer.batcher().note(
        "reading the input as a Redis dump, because every value has a Redis type; to store \
         these objects unchanged, use --format map"
            .into(),
    )?;

    json.open(b'{')?;
    while let Some(name) = json.next_field()? {
        let dumped = parse_wrapper(json.value()?);
        write_key(dumped.map(|dumped| DumpedKey { key: Some(name), ..dumped }), writer)?;
    }
    Ok(())
}

fn read_items(json: &mut JsonReader<'_>, writer: &mut RedisWriter<'_>) -> anyhow::Result<()> {
    while let Some(first) = json.peek_document()? {
        if first != b'[' {
            write_item(json.value()?, writer)?;
            continue;
        }

        json.open(b'[')?;
        while let Some(item) = json.next_element()? {
            write_item(item, writer)?;
        }
    }
    Ok(())
}

/// Writes a key of the dump, or an item in any other format that was appended to the dump.
fn write_item(text: &str, writer: &mut RedisWriter<'_>) -> anyhow::Result<()> {
    let dumped = parse_item(text);
    // `--match` and `--prefix` only apply to Redis keys, so with them any other item is invalid.
    if dumped.is_some() || writer.selection.is_set() {
        return write_key(dumped, writer);
    }

    let now = Timestamp::from_micros(writer.now_millis() * 1_000);
    let mut item = Vec::new();
    let parsed = parse_line(on_one_line(text).as_bytes(), Lines::Puts(now), &mut item);
    writer.push(parsed)
}

fn write_key(dumped: Option<DumpedKey<'_>>, writer: &mut RedisWriter<'_>) -> anyhow::Result<()> {
    let Some(DumpedKey { db, key: Some(name), r#type, value, ttl, expireat, size }) = dumped else {
        return writer.push(ParsedLine::Invalid(
            "the input is a Redis dump, but this item is not a key with db, key, type and value"
                .into(),
        ));
    };

    let key = RedisKey {
        database: db.unwrap_or(0),
        name: name.into_bytes(),
        expires_at_millis: expiry_millis(expireat, ttl, writer.now_millis()),
    };
    if expireat.is_some_and(|seconds| seconds <= 0.0) {
        let reason = "has an expireat that is not later than 1970-01-01, so it may not be meant \
                      to expire";
        return writer.invalid(&key, reason);
    }

    let size = size.and_then(|size| size.get().parse().ok());
    write_value(&key, &r#type, value.get(), size, writer)
}

fn write_value(
    key: &RedisKey,
    type_name: &str,
    json: &str,
    size: Option<u64>,
    writer: &mut RedisWriter<'_>,
) -> anyhow::Result<()> {
    let unfit = format!("has a value that does not fit its type {type_name}");

    match CollectionKind::from_name(type_name) {
        None if type_name == "string" => match serde_json::from_str::<String>(json) {
            Ok(text) => {
                let decoded = decode_dumped_base64(&text, size);
                writer.string(key, decoded.as_deref().unwrap_or(text.as_bytes()))
            }
            Err(_) => writer.invalid(key, &unfit),
        },
        None | Some(CollectionKind::Stream) => {
            let reason = format!("has the type {type_name:?}, which this format cannot hold");
            writer.unsupported(key, &reason)
        }
        Some(kind) => {
            let Some(elements) = parse_elements(kind, json) else {
                return writer.invalid(key, &unfit);
            };

            writer.begin(key, kind)?;
            for element in elements {
                writer.element(element)?;
            }
            writer.end(CollectionTrailer::default())
        }
    }
}
