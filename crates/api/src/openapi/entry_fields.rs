//! Adds the fields listed by `WireEntry` to every OpenAPI schema that contains an entry.

use kvstore_types::{FieldType, WireEntry, WireField};
use utoipa::{
    Modify,
    openapi::{
        KnownFormat, ObjectBuilder, OpenApi as Model, RefOr, Schema, SchemaFormat, Type,
        schema::SchemaType,
    },
};

/// Adds each entry field that a schema does not already define.
pub(super) struct AddEntryFields;

impl Modify for AddEntryFields {
    fn modify(&self, model: &mut Model) {
        add_fields(model, "Entry", Extent::Full);
        add_fields(model, "ListedEntry", Extent::Full);
        add_fields(model, "Change", Extent::Partial);
    }
}

/// How much of an entry a schema contains.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    /// The schema requires every field that is not optional in an entry.
    Full,
    /// Any of the added fields may be absent.
    Partial,
}

fn add_fields(model: &mut Model, schema_name: &str, extent: Extent) {
    let Some(components) = &mut model.components else { return };
    let Some(RefOr::T(Schema::Object(object))) = components.schemas.get_mut(schema_name) else {
        return;
    };

    for field in WireEntry::FIELDS {
        if object.properties.contains_key(field.name) {
            continue;
        }

        object.properties.insert(field.name.into(), property(&field).into());
        if extent == Extent::Full && !field.is_optional {
            object.required.push(field.name.into());
        }
    }
}

fn property(field: &WireField) -> ObjectBuilder {
    let property = ObjectBuilder::new().description(Some(field.description));
    match field.field_type {
        FieldType::Json => property.schema_type(SchemaType::AnyValue),
        FieldType::Text => property.schema_type(Type::String),
        FieldType::Counter => property
            .schema_type(Type::Integer)
            .format(Some(SchemaFormat::KnownFormat(KnownFormat::Int64)))
            .minimum(Some(1)),
        FieldType::Time => property
            .schema_type(Type::String)
            .format(Some(SchemaFormat::KnownFormat(KnownFormat::DateTime))),
    }
}
