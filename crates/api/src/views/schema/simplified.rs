//! Derives the simplified OpenAPI document, which has no unions, because the client generators for
//! C# and Java handle `oneOf` badly. The standard document keeps its unions, because existing
//! programs depend on the types that were generated from them.
//!
//! The constants below list the [unions](super::unions) and other schemas that are changed or
//! removed. The editing functions return `None` if the document lacks a part that they expect, and
//! `Some(())` means success.

use yaml_serde::{Mapping, Value};

use super::unions::{REFERENCE_PREFIX, keep_first_variant, merge_variants, referenced_name};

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

/// Makes the `ttl` parameter a plain string, and removes an example that no longer fits its schema.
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

/// Returns the part of `value` that a series of field names leads to.
fn descend<'a>(value: &'a mut Value, path: &[&str]) -> Option<&'a mut Value> {
    path.iter().try_fold(value, |parent, name| parent.get_mut(*name))
}
