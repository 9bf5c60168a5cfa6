//! Replaces a *union* in the OpenAPI document, which is a schema with `oneOf`, by a plain schema. The
//! alternatives of a union are its *variants*.
//!
//! Each function returns `None` if the document lacks a part that it expects.

use yaml_serde::{Mapping, Value};

pub(super) const REFERENCE_PREFIX: &str = "#/components/schemas/";

/// Turns a union into its first variant.
pub(super) fn keep_first_variant(schema: &mut Mapping) -> Option<()> {
    let variants = schema.shift_remove("oneOf")?;
    schema.extend(variants.as_sequence()?.first()?.as_mapping()?.clone());
    Some(())
}

/// Turns a union into an object. A field stays required only if every variant requires it.
/// `original` contains the unchanged schemas, to which the variants may refer.
pub(super) fn merge_variants(schema: &mut Mapping, original: &Value) -> Option<()> {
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

pub(super) fn referenced_name(schema: &Mapping) -> Option<&str> {
    schema.get("$ref")?.as_str()?.strip_prefix(REFERENCE_PREFIX)
}
