//! Reads the JSON files of two dump tools, which have different layouts:
//!
//! - redis-dump writes one *item* for each key, such as
//!   `{"db": 0, "key": "a", "type": "string", "value": "x"}`.
//! - redis-dump-load writes one *map* with a field for each key, such as
//!   `{"a": {"type": "string", "value": "x"}}`. The object around each value is a *wrapper*.

use anyhow::anyhow;
use kvstore_client::Lines;
use kvstore_types::{CollectionKind, Timestamp};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::value::RawValue;

use super::{
    visitor::{CollectionTrailer, RedisElement, RedisKey, RedisVisitor},
    writer::RedisWriter,
};
use crate::{
    import::{
        batcher::{ParsedLine, SourceRecord},
        json_reader::JsonReader,
        key_display::display_key,
        lines::parse_line,
    },
    json::{RawFields, on_one_line},
};

/// The fields of a key in the [`JsonDumpLayout::Items`] layout, and those that it must have.
const ITEM_FIELDS: [&str; 6] = ["db", "key", "ttl", "type", "value", "size"];
const REQUIRED_ITEM_FIELDS: [&str; 4] = ["db", "key", "type", "value"];
/// The fields of a wrapper, which is the object for one key in the [`JsonDumpLayout::Map`] layout.
const WRAPPER_FIELDS: [&str; 6] = ["db", "type", "value", "ttl", "expireat", "size"];
/// The TTL of a key that has expired.
const EXPIRED_TTL_MILLIS: i64 = -2_000;

/// The fields that a key has in either format.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DumpedKey<'a> {
    db: Option<u64>,
    key: Option<String>,
    r#type: String,
    #[serde(borrow)]
    value: &'a RawValue,
    /// The TTL in seconds. It is -1 or missing if the key does not expire, and -2 if the key has
    /// expired.
    ttl: Option<f64>,
    /// The expiry time as a Unix timestamp in seconds.
    expireat: Option<f64>,
    #[serde(rename = "size")]
    _size: Option<IgnoredAny>,
}

/// Parses one key in the [`JsonDumpLayout::Items`] layout.
fn parse_item(text: &str) -> Option<DumpedKey<'_>> {
    let key: DumpedKey<'_> = serde_json::from_str(text).ok()?;
    (key.db.is_some() && key.key.is_some()).then_some(key)
}

/// Parses one key in the [`JsonDumpLayout::Map`] layout, if its value fits its type.
fn parse_wrapper(text: &str) -> Option<DumpedKey<'_>> {
    if !text.starts_with('{') {
        return None;
    }

    let key: DumpedKey<'_> = serde_json::from_str(text).ok()?;
    let is_redis_type = match key.r#type.as_str() {
        "string" => key.value.get().starts_with('"'),
        "stream" => false,
        other => CollectionKind::from_name(other)
            .and_then(|kind| parse_elements(kind, key.value.get()))
            .is_some(),
    };

    (is_redis_type && key.key.is_none()).then_some(key)
}

/// Returns whether an object has the fields of a dumped key, although its value may not fit.
fn resembles_wrapper(text: &str) -> bool {
    let Some(fields) = RawFields::parse(text) else { return false };
    let kind = fields.get("type").unwrap_or_default().trim_matches('"');

    let has_redis_type = kind == "string" || CollectionKind::from_name(kind).is_some();
    has_redis_type
        && fields.get("value").is_some()
        && fields.0.iter().all(|(name, _)| WRAPPER_FIELDS.contains(&name.as_str()))
}

/// The two layouts of a JSON dump.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JsonDumpLayout {
    /// One object for each key, in a sequence or an array.
    Items,
    /// One object with a field for each key.
    Map,
}

/// Returns the layout if the input is a dump, and `None` for any other input, including invalid
/// JSON. A map is read to its end, because an ordinary map may have some values that look the same.
/// Returns an error for the similar dump of another tool.
pub(super) fn detect(json: &mut JsonReader<'_>) -> Option<anyhow::Result<JsonDumpLayout>> {
    if json.peek().ok()? == Some(b'[') {
        json.open(b'[').ok()?;
        let first_element = json.next_element().ok()??;
        return parse_item(first_element).map(|_| Ok(JsonDumpLayout::Items));
    }

    let FirstObject { has_wrappers, unreadable_key, item_fields } = read_first_object(json)?;
    if !has_wrappers {
        let is_item =
            REQUIRED_ITEM_FIELDS.iter().all(|name| item_fields.iter().any(|field| field == name));
        return is_item.then_some(Ok(JsonDumpLayout::Items));
    }

    json.end().ok()?;
    Some(match unreadable_key {
        None => Ok(JsonDumpLayout::Map),
        Some(name) => Err(anyhow!(
            "the input resembles a Redis dump, but the key {} is not in a supported format; \
             import an RDB file, use --from-redis, or store the objects unchanged with \
             --format map",
            display_key(name.as_bytes())
        )),
    })
}

/// The first object of a possible dump. It has either wrappers or item fields, but never both.
#[derive(Default)]
struct FirstObject {
    has_wrappers: bool,
    /// The first key whose object resembles a wrapper but cannot be imported.
    unreadable_key: Option<String>,
    item_fields: Vec<String>,
}

/// Returns `None` as soon as a field shows that the object does not belong to a dump.
fn read_first_object(json: &mut JsonReader<'_>) -> Option<FirstObject> {
    let mut object = FirstObject::default();
    json.open(b'{').ok()?;

    while let Some(name) = json.next_field().ok()? {
        let is_item_field = ITEM_FIELDS.contains(&name.as_str());
        // In a dump, any field other than an item field is a Redis key whose value is an object.
        // Check this before reading the value, which could be a huge array with all the rows of
        // another format.
        if !is_item_field && json.peek().ok()? != Some(b'{') {
            return None;
        }

        let value = json.value().ok()?;
        let may_be_map = object.item_fields.is_empty();
        if may_be_map && parse_wrapper(value).is_some() {
            object.has_wrappers = true;
        } else if may_be_map && resembles_wrapper(value) {
            object.has_wrappers = true;
            object.unreadable_key.get_or_insert(name);
        } else if is_item_field && !object.has_wrappers && !object.item_fields.contains(&name) {
            object.item_fields.push(name);
        } else {
            return None;
        }
    }

    Some(object)
}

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
    while let Some(first) = json.peek()? {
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
    if dumped.is_some() || writer.has_selection() {
        return write_key(dumped, writer);
    }

    let now = Timestamp::from_micros(writer.now_millis() * 1_000);
    let mut item = Vec::new();
    let (parsed, data_loss) = parse_line(on_one_line(text).as_bytes(), Lines::Puts(now), &mut item);
    writer.batcher().push(SourceRecord::from_entry(parsed, data_loss))
}

fn write_key(dumped: Option<DumpedKey<'_>>, writer: &mut RedisWriter<'_>) -> anyhow::Result<()> {
    let Some(DumpedKey { db, key: Some(name), r#type, value, ttl, expireat, .. }) = dumped else {
        return writer.push(ParsedLine::Invalid(
            "the input is a Redis dump, but this item is not a key with db, key, type and value"
                .into(),
        ));
    };

    // redis-dump writes 0 for a key that has less than a second left. The TTL of an expired key is
    // kept, so that its expiry time is in the past. Any other negative TTL means no expiry.
    let after_ttl = ttl
        .filter(|seconds| *seconds >= 0.0 || to_millis(*seconds) == EXPIRED_TTL_MILLIS)
        .map(|seconds| writer.now_millis().saturating_add(to_millis(seconds)));
    let key = RedisKey {
        database: db.unwrap_or(0),
        name: name.into_bytes(),
        expires_at_millis: expireat.map(to_millis).or(after_ttl),
    };

    write_value(&key, &r#type, value.get(), writer)
}

fn write_value(
    key: &RedisKey,
    type_name: &str,
    json: &str,
    writer: &mut RedisWriter<'_>,
) -> anyhow::Result<()> {
    let unfit = format!("has a value that does not fit its type {type_name}");

    match CollectionKind::from_name(type_name) {
        None if type_name == "string" => match serde_json::from_str::<String>(json) {
            Ok(text) => writer.string(key, text.as_bytes()),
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

fn to_millis(seconds: f64) -> i64 {
    (seconds * 1_000.0).round() as i64
}

fn parse_elements(kind: CollectionKind, json: &str) -> Option<Vec<RedisElement>> {
    match kind {
        CollectionKind::Hash => {
            let RawFields(fields) = RawFields::parse(json)?;
            fields.into_iter().map(|(name, value)| parse_field(name, value)).collect()
        }
        CollectionKind::SortedSet => {
            let pairs: Vec<(String, &RawValue)> = serde_json::from_str(json).ok()?;
            pairs.into_iter().map(|(member, score)| parse_scored(member, score)).collect()
        }
        _ => {
            let members: Vec<String> = serde_json::from_str(json).ok()?;
            Some(members.into_iter().map(|member| RedisElement::Member(member.into())).collect())
        }
    }
}

fn parse_field(name: String, value: &RawValue) -> Option<RedisElement> {
    let value: String = serde_json::from_str(value.get()).ok()?;
    Some(RedisElement::Field(name.into(), value.into()))
}

fn parse_scored(member: String, score: &RawValue) -> Option<RedisElement> {
    // The standard library parses every digit exactly, which serde_json does not.
    let score = score.get().trim_matches('"').parse::<f64>().ok()?;
    (!score.is_nan()).then(|| RedisElement::Scored(member.into(), score))
}
