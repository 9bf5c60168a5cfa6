//! Reads the JSON files of two dump tools. redis-dump writes one object for each key, and
//! redis-dump-load writes one object with a field for each key.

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

/// The fields that a key has in either format.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DumpedKey<'a> {
    db: Option<u64>,
    key: Option<String>,
    r#type: String,
    #[serde(borrow)]
    value: &'a RawValue,
    /// The TTL in seconds. It is -1 or missing if the key does not expire, and -2 if it has expired.
    ttl: Option<f64>,
    /// The expiry time as a Unix timestamp in seconds.
    expireat: Option<f64>,
    #[serde(rename = "size")]
    _size: Option<IgnoredAny>,
}

fn parse_item(text: &str) -> Option<DumpedKey<'_>> {
    let key: DumpedKey<'_> = serde_json::from_str(text).ok()?;
    (key.db.is_some() && key.key.is_some()).then_some(key)
}

fn parse_wrapper(text: &str) -> Option<DumpedKey<'_>> {
    let key: DumpedKey<'_> = serde_json::from_str(text).ok().filter(|_| text.starts_with('{'))?;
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
    let is_known = |name: &str| ["db", "type", "value", "ttl", "expireat", "size"].contains(&name);
    (kind == "string" || CollectionKind::from_name(kind).is_some())
        && fields.get("value").is_some()
        && fields.0.iter().all(|(name, _)| is_known(name))
}

/// The two layouts of a JSON dump.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JsonDumpLayout {
    /// One object for each key, in a sequence or an array.
    Items,
    /// One object with a field for each key.
    Map,
}

/// Returns the layout if the input is a dump. A map is read to its end, because an ordinary map may
/// have some values that look the same. Returns an error for the similar dump of another tool.
pub(super) fn detect(json: &mut JsonReader<'_>) -> Option<anyhow::Result<JsonDumpLayout>> {
    if json.peek().ok()? == Some(b'[') {
        json.open(b'[').ok()?;
        return parse_item(json.next_element().ok()??).map(|_| Ok(JsonDumpLayout::Items));
    }
    json.open(b'{').ok()?;
    let (mut wrappers, mut item_fields, mut unreadable) = (0_u64, Vec::new(), None);
    while let Some(name) = json.next_field().ok()? {
        let is_item_field = ["db", "key", "ttl", "type", "value", "size"].contains(&name.as_str());
        // In a dump, a field that is not listed above must be a Redis key whose value is an object.
        // Check this before reading the value, which could be a huge array with all the rows of
        // another format.
        if !is_item_field && json.peek().ok()? != Some(b'{') {
            return None;
        }

        let value = json.value().ok()?;
        if item_fields.is_empty() && parse_wrapper(value).is_some() {
            wrappers += 1;
        } else if item_fields.is_empty() && resembles_wrapper(value) {
            wrappers += 1;
            unreadable.get_or_insert(name);
        } else if is_item_field && wrappers == 0 && !item_fields.contains(&name) {
            item_fields.push(name);
        } else {
            return None;
        }
    }
    if wrappers > 0 {
        json.end().ok()?;
        return Some(unreadable.map_or(Ok(JsonDumpLayout::Map), |name| {
            Err(anyhow!(
                "the input resembles a Redis dump, but the key {} is not in a supported format; \
                 import an RDB file, use --from-redis, or store the objects unchanged with \
                 --format map",
                display_key(name.as_bytes())
            ))
        }));
    }
    let has = |name: &&str| item_fields.iter().any(|field| field == name);
    ["db", "key", "type", "value"].iter().all(has).then_some(Ok(JsonDumpLayout::Items))
}

pub(super) fn read(
    json: &mut JsonReader<'_>,
    layout: JsonDumpLayout,
    writer: &mut RedisWriter<'_>,
) -> anyhow::Result<()> {
    if layout == JsonDumpLayout::Map {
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
        return Ok(());
    }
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
    if dumped.is_some() || writer.has_selection() {
        return write_key(dumped, writer);
    }
    let (now, mut item) = (Timestamp::from_micros(writer.now_millis() * 1_000), Vec::new());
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
    let millis = |seconds: f64| (seconds * 1_000.0).round() as i64;
    // redis-dump writes 0 for a key that has less than a second left.
    let after_ttl = ttl
        .filter(|seconds| *seconds >= 0.0 || millis(*seconds) == -2_000)
        .map(|seconds| writer.now_millis().saturating_add(millis(seconds)));
    let key = RedisKey {
        database: db.unwrap_or(0),
        name: name.into_bytes(),
        expires_at_millis: expireat.map(millis).or(after_ttl),
    };
    let unfit = format!("has a value that does not fit its type {type}");
    match CollectionKind::from_name(&r#type).filter(|kind| *kind != CollectionKind::Stream) {
        None if r#type == "string" => match serde_json::from_str::<String>(value.get()) {
            Ok(text) => writer.string(&key, text.as_bytes()),
            Err(_) => writer.invalid(&key, &unfit),
        },
        None => {
            let reason = format!("has the type {type:?}, which this format cannot hold");
            writer.unsupported(&key, &reason)
        }
        Some(kind) => {
            let Some(elements) = parse_elements(kind, value.get()) else {
                return writer.invalid(&key, &unfit);
            };
            writer.begin(&key, kind)?;
            elements.into_iter().try_for_each(|element| writer.element(element))?;
            writer.end(CollectionTrailer::default())
        }
    }
}

fn parse_elements(kind: CollectionKind, json: &str) -> Option<Vec<RedisElement>> {
    match kind {
        CollectionKind::Hash => {
            let field = |(name, value): (String, &RawValue)| {
                let value: String = serde_json::from_str(value.get()).ok()?;
                Some(RedisElement::Field(name.into(), value.into()))
            };
            RawFields::parse(json)?.0.into_iter().map(field).collect()
        }
        CollectionKind::SortedSet => {
            // The standard library parses every digit exactly, which serde_json does not.
            let member = |(member, score): (String, &RawValue)| {
                let score = score.get().trim_matches('"').parse::<f64>().ok()?;
                (!score.is_nan()).then(|| RedisElement::Scored(member.into(), score))
            };
            serde_json::from_str::<Vec<_>>(json).ok()?.into_iter().map(member).collect()
        }
        _ => {
            let members: Vec<String> = serde_json::from_str(json).ok()?;
            Some(members.into_iter().map(|member| RedisElement::Member(member.into())).collect())
        }
    }
}
