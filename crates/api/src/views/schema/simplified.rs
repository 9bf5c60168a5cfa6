//! Derives the simplified OpenAPI document, which has no unions, because the client generators for
//! C# and Java handle `oneOf` badly. The standard document keeps its unions, because existing
//! programs depend on the types that were generated from them.
//!
//! A *union* is a schema with `oneOf`, and its *variants* are the alternatives. The constants below
//! list the schemas that are changed or removed. The editing functions return `None` if the
//! document lacks a part that they expect, and `Some(())` means success.

use yaml_serde::{Mapping, Value};

const REFERENCE_PREFIX: &str = "#/components/schemas/";

/// The unions of objects. Each becomes one object with the fields of all its variants.
const MERGED: [&str; 3] = ["PatchBody", "DoneItem", "GroupRecord"];

/// The unions of different JSON types. A field that refers to one of them becomes untyped.
const UNTYPED: [&str; 6] = [
    "AppendedElement",
    "CollectionElement",
    "RedisArgument",
    "RevisionOrTag",
    "TextOrScore",
    "TtlOrKeep",
];

/// The fields that are a union of a reference and null. They keep only the reference, because an
/// untyped field allows null, and a health response omits a field instead of sending null.
const NULLABLE: [(&str, &str); 5] = [
    ("AppendBody", "ttl"),
    ("BatchItem", "ttl"),
    ("Health", "archive"),
    ("Health", "backup"),
    ("Health", "cache"),
];

/// The schemas that only unions refer to.
const VARIANTS: [&str; 8] = [
    "CheckedItem",
    "DeletedItem",
    "IncrementBody",
    "KeepExpiry",
    "MergeBody",
    "MinimalAnswer",
    "TtlBody",
    "TtlSeconds",
];

const BATCH_DESCRIPTION: &str = "The result of each item in request order. With `Prefer: \
    return=minimal`, the response is instead an object with `count` and `revision`, which this \
    schema does not describe.";

/// Returns the simplified form of a JSON document, or `None` if a part to be changed is missing. It
/// edits a YAML value, which keeps the order of fields and thus of the generated parameters.
pub(super) fn simplify(json: &[u8]) -> Option<Vec<u8>> {
    let mut document: Value = serde_json::from_slice(json).ok()?;
    let schemas = descend(&mut document, &["components", "schemas"])?;
    let original = schemas.clone();

    simplify_schemas(schemas, &original)?;
    simplify_paths(document.get_mut("paths")?)?;
    update_references(&mut document, &original)?;

    serde_json::to_vec_pretty(&document).ok()
}

fn simplify_schemas(schemas: &mut Value, original: &Value) -> Option<()> {
    for name in MERGED {
        merge_variants(schemas.get_mut(name)?.as_mapping_mut()?, original)?;
    }
    for (name, field) in NULLABLE {
        keep_first_variant(descend(schemas, &[name, "properties", field])?.as_mapping_mut()?)?;
    }

    // If this reference has no description, Java sends an empty `merge` with every increment.
    let merge = descend(schemas, &["BatchItem", "properties", "merge"])?.clone();
    *descend(schemas, &["PatchBody", "properties", "merge"])? = merge;
    // Java rejects a null in an array of objects, even if the schema allows it.
    *descend(schemas, &["ManyAnswer", "properties", "results", "items"])? = Mapping::new().into();

    let batch = schemas.get_mut("BatchAnswer")?.as_mapping_mut()?;
    keep_first_variant(batch)?;
    batch.insert("description".into(), BATCH_DESCRIPTION.into());

    let schemas = schemas.as_mapping_mut()?;
    // In C#, this name collides with `System.Text.Encoding`.
    let encoding = schemas.shift_remove("Encoding")?;
    schemas.insert("ValueEncoding".into(), encoding);
    for name in UNTYPED.into_iter().chain(VARIANTS) {
        schemas.shift_remove(name)?;
    }
    Some(())
}

fn simplify_paths(paths: &mut Value) -> Option<()> {
    for path in ["/kv-store/v1/kv/", "/kv-store/v1/kv/{key}/"] {
        let parameters = descend(paths, &[path, "put", "parameters"])?.as_sequence_mut()?;
        let ttl = parameters
            .iter_mut()
            .find(|parameter| parameter.get("name").and_then(Value::as_str) == Some("ttl"))?;
        let schema = ttl.get_mut("schema")?.as_mapping_mut()?;
        schema.shift_remove("oneOf")?;
        schema.insert("type".into(), "string".into());
    }

    let batch = descend(paths, &["/kv-store/v1/kv/batch/", "post", "responses", "200"])?;
    let examples = descend(batch, &["content", "application/json", "examples"])?;
    examples.as_mapping_mut()?.shift_remove("minimal")?;
    Some(())
}

/// Turns a union into an object. A field stays required only if every variant requires it.
fn merge_variants(schema: &mut Mapping, original: &Value) -> Option<()> {
    let union = schema.shift_remove("oneOf")?;
    let variants = resolve_variants(&union, original)?;
    let required = required_by_all(&variants)?;

    let mut properties = Mapping::new();
    for variant in variants {
        merge_properties(&mut properties, variant.get("properties")?.as_mapping()?)?;
    }

    schema.insert("type".into(), "object".into());
    if !required.is_empty() {
        schema.insert("required".into(), required.into());
    }
    schema.insert("properties".into(), properties.into());
    Some(())
}

/// Returns the variants of a union, with each reference replaced by its schema in `original`.
fn resolve_variants<'a>(union: &'a Value, original: &'a Value) -> Option<Vec<&'a Value>> {
    let resolved =
        union.as_sequence()?.iter().map(|variant| match referenced_name(variant.as_mapping()?) {
            Some(name) => original.get(name),
            None => Some(variant),
        });
    resolved.collect()
}

/// Returns the names of the fields that every variant requires.
fn required_by_all(variants: &[&Value]) -> Option<Vec<Value>> {
    let Some((first, others)) = variants.split_first() else { return Some(Vec::new()) };

    let mut required = first.get("required")?.as_sequence()?.clone();
    for variant in others {
        let names = variant.get("required")?.as_sequence()?;
        required.retain(|name| names.contains(name));
    }
    Some(required)
}

/// Adds the properties of one variant. If a property exists already, only its `enum` values are
/// added.
fn merge_properties(merged: &mut Mapping, properties: &Mapping) -> Option<()> {
    for (name, field) in properties {
        let Some(earlier) = merged.get_mut(name) else {
            merged.insert(name.clone(), field.clone());
            continue;
        };

        if let Some(Value::Sequence(tags)) = earlier.get_mut("enum") {
            tags.extend_from_slice(field.get("enum")?.as_sequence()?);
        }
    }
    Some(())
}

/// Rewrites the references whose schema was renamed or became untyped.
fn update_references(value: &mut Value, original: &Value) -> Option<()> {
    if let Value::Sequence(items) = value {
        return items.iter_mut().try_for_each(|item| update_references(item, original));
    }

    let Value::Mapping(object) = value else { return Some(()) };
    match referenced_name(object) {
        Some("Encoding") => {
            object.insert("$ref".into(), format!("{REFERENCE_PREFIX}ValueEncoding").into());
        }
        Some(name) if UNTYPED.contains(&name) => {
            let description = original.get(name)?.get("description")?.clone();
            object.shift_remove("$ref");
            object.entry("description".into()).or_insert(description);
        }
        _ => {}
    }

    object.values_mut().try_for_each(|field| update_references(field, original))
}

fn keep_first_variant(schema: &mut Mapping) -> Option<()> {
    let variants = schema.shift_remove("oneOf")?;
    schema.extend(variants.as_sequence()?.first()?.as_mapping()?.clone());
    Some(())
}

fn referenced_name(schema: &Mapping) -> Option<&str> {
    schema.get("$ref")?.as_str()?.strip_prefix(REFERENCE_PREFIX)
}

fn descend<'a>(value: &'a mut Value, path: &[&str]) -> Option<&'a mut Value> {
    path.iter().try_fold(value, |parent, name| parent.get_mut(*name))
}
