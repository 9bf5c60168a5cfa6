//! The members of an entry in each schema that shows one, from the list of `WireEntry`.

use kvstore_types::{MemberForm, WireEntry, WireMember};
use utoipa::{
    Modify,
    openapi::{
        KnownFormat, ObjectBuilder, OpenApi as Model, RefOr, Schema, SchemaFormat, Type,
        schema::SchemaType,
    },
};

/// Adds the members that a schema does not describe in its own way.
pub(super) struct EntryMembers;

impl Modify for EntryMembers {
    fn modify(&self, model: &mut Model) {
        for (name, is_whole) in [("Entry", true), ("ListedEntry", true), ("Change", false)] {
            let schema =
                model.components.as_mut().and_then(|components| components.schemas.get_mut(name));
            let Some(RefOr::T(Schema::Object(object))) = schema else { continue };
            for member in WireEntry::MEMBERS {
                if !object.properties.contains_key(member.name) {
                    object.properties.insert(member.name.into(), property(&member).into());
                    object
                        .required
                        .extend((is_whole && !member.is_optional).then(|| member.name.into()));
                }
            }
        }
    }
}

fn property(member: &WireMember) -> ObjectBuilder {
    let property = ObjectBuilder::new().description(Some(member.description));
    let format = |format| Some(SchemaFormat::KnownFormat(format));
    match member.form {
        MemberForm::Json => property.schema_type(SchemaType::AnyValue),
        MemberForm::Text => property.schema_type(Type::String),
        MemberForm::Counter => {
            property.schema_type(Type::Integer).format(format(KnownFormat::Int64)).minimum(Some(1))
        }
        MemberForm::Time => {
            property.schema_type(Type::String).format(format(KnownFormat::DateTime))
        }
    }
}
