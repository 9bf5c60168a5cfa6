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
        for (name, is_full_entry) in [("Entry", true), ("ListedEntry", true), ("Change", false)] {
            let schema =
                model.components.as_mut().and_then(|components| components.schemas.get_mut(name));
            let Some(RefOr::T(Schema::Object(object))) = schema else { continue };
            for field in WireEntry::FIELDS {
                if !object.properties.contains_key(field.name) {
                    object.properties.insert(field.name.into(), property(&field).into());
                    object
                        .required
                        .extend((is_full_entry && !field.is_optional).then(|| field.name.into()));
                }
            }
        }
    }
}

fn property(field: &WireField) -> ObjectBuilder {
    let property = ObjectBuilder::new().description(Some(field.description));
    let format = |format| Some(SchemaFormat::KnownFormat(format));
    match field.field_type {
        FieldType::Json => property.schema_type(SchemaType::AnyValue),
        FieldType::Text => property.schema_type(Type::String),
        FieldType::Counter => {
            property.schema_type(Type::Integer).format(format(KnownFormat::Int64)).minimum(Some(1))
        }
        FieldType::Time => property.schema_type(Type::String).format(format(KnownFormat::DateTime)),
    }
}
