//! Recognizes a JSON dump of Redis, and determines its layout.

use anyhow::anyhow;
use kvstore_types::CollectionKind;

use super::dumped_key::{parse_item, parse_wrapper};
use crate::{
    import::{json_reader::JsonReader, record::display::display_key},
    json::RawFields,
};

/// The fields of a key in the [`JsonDumpLayout::Items`] layout, and those that it must have.
const ITEM_FIELDS: [&str; 6] = ["db", "key", "ttl", "type", "value", "size"];
const REQUIRED_ITEM_FIELDS: [&str; 4] = ["db", "key", "type", "value"];
/// The fields of a wrapper, which is the object for one key in the [`JsonDumpLayout::Map`] layout.
const WRAPPER_FIELDS: [&str; 6] = ["db", "type", "value", "ttl", "expireat", "size"];

/// The two layouts of a JSON dump.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JsonDumpLayout {
    /// One object for each key, in a sequence or an array.
    Items,
    /// One object with a field for each key.
    Map,
}

/// What the fields of the first object have shown so far.
enum FirstObject {
    Empty,
    /// The object has only these item fields.
    Item {
        fields: Vec<String>,
    },
    /// Every value is a wrapper or resembles one.
    Map {
        /// The first key whose object only resembles a wrapper, so it cannot be imported.
        unreadable_key: Option<String>,
    },
}

/// Returns `None` for any input that is not a dump, including invalid JSON. A map is read to its
/// end, because an ordinary map may have some values that look like wrappers.
///
/// # Errors
/// Fails for the similar dump of another tool.
pub(crate) fn detect(json: &mut JsonReader<'_>) -> anyhow::Result<Option<JsonDumpLayout>> {
    let Ok(first_byte) = json.peek() else { return Ok(None) };
    if first_byte == Some(b'[') {
        return Ok(is_array_of_items(json).then_some(JsonDumpLayout::Items));
    }

    match read_first_object(json) {
        None | Some(FirstObject::Empty) => Ok(None),
        Some(FirstObject::Item { fields }) => {
            let is_complete =
                REQUIRED_ITEM_FIELDS.iter().all(|name| fields.iter().any(|field| field == name));
            Ok(is_complete.then_some(JsonDumpLayout::Items))
        }
        Some(FirstObject::Map { unreadable_key }) => {
            if json.end().is_err() {
                return Ok(None);
            }
            match unreadable_key {
                Some(name) => Err(unsupported_dump(&name)),
                None => Ok(Some(JsonDumpLayout::Map)),
            }
        }
    }
}

fn is_array_of_items(json: &mut JsonReader<'_>) -> bool {
    if json.open(b'[').is_err() {
        return false;
    }
    let Ok(Some(first_element)) = json.next_element() else { return false };
    parse_item(first_element).is_some()
}

/// Returns `None` as soon as a field shows that the object does not belong to a dump.
fn read_first_object(json: &mut JsonReader<'_>) -> Option<FirstObject> {
    let mut object = FirstObject::Empty;
    json.open(b'{').ok()?;

    while let Some(name) = json.next_field().ok()? {
        // In a dump, any field other than an item field is a Redis key whose value is an object.
        // Check this before reading the value, which could be a huge array with all the rows of
        // another format.
        if !ITEM_FIELDS.contains(&name.as_str()) && json.peek().ok()? != Some(b'{') {
            return None;
        }
        object = object.with_field(name, json.value().ok()?)?;
    }
    Some(object)
}

impl FirstObject {
    /// Returns `None` if the field fits neither layout, given the earlier fields.
    fn with_field(self, name: String, value: &str) -> Option<Self> {
        match self {
            Self::Empty if parse_wrapper(value).is_some() => {
                Some(Self::Map { unreadable_key: None })
            }
            Self::Empty if resembles_wrapper(value) => {
                Some(Self::Map { unreadable_key: Some(name) })
            }
            Self::Empty => Self::item_with_field(Vec::new(), name),
            Self::Item { fields } => Self::item_with_field(fields, name),
            Self::Map { .. } if parse_wrapper(value).is_some() => Some(self),
            Self::Map { unreadable_key } if resembles_wrapper(value) => {
                Some(Self::Map { unreadable_key: unreadable_key.or(Some(name)) })
            }
            Self::Map { .. } => None,
        }
    }

    fn item_with_field(mut fields: Vec<String>, name: String) -> Option<Self> {
        if !ITEM_FIELDS.contains(&name.as_str()) || fields.contains(&name) {
            return None;
        }
        fields.push(name);
        Some(Self::Item { fields })
    }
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

fn unsupported_dump(key: &str) -> anyhow::Error {
    anyhow!(
        "the input resembles a Redis dump, but the key {} is not in a supported format; import an \
         RDB file, use --from-redis, or store the objects unchanged with --format map",
        display_key(key.as_bytes())
    )
}
