//! Describes the schemas of the OpenAPI document in Markdown.

use yaml_serde::Value;

use super::{
    document::{description, fields, items, referenced_name, text},
    syntax::{join, label, link, paragraphs, table},
};

/// Each schema on the left repeats many fields of the one on the right, which describes them.
const SIMILAR_SCHEMAS: [(&str, &str); 2] = [("ListedEntry", "Entry"), ("BatchItem", "PutBody")];
const TITLES: [&str; 3] = ["Field", "Type", "Description"];

pub(super) fn schema_sections(schemas: &Value) -> String {
    paragraphs(fields(schemas).map(|(name, schema)| {
        let details = match SIMILAR_SCHEMAS.iter().find(|(similar, _)| *similar == name) {
            Some((_, original)) => differences(schema, original, &schemas[*original]),
            None => details(schema),
        };
        paragraphs([format!("### {name}"), text(&schema["description"]).to_owned(), details])
    }))
}

fn details(schema: &Value) -> String {
    let forms = std::iter::once(schema).chain(items(&schema["oneOf"]));
    let tables = paragraphs(forms.map(|form| table(&TITLES, field_rows(form))));
    if tables.is_empty() { format!("**Type:** {}.", type_of(schema)) } else { tables }
}

/// Names the fields that `original` has too, and describes the others.
fn differences(schema: &Value, original_name: &str, original: &Value) -> String {
    let original_rows = Vec::from_iter(field_rows(original));
    let (shared, own): (Vec<_>, Vec<_>) =
        field_rows(schema).partition(|row| original_rows.contains(row));

    let names = join(shared.into_iter().map(|[name, ..]| name), ", ");
    let note = format!("**Fields as in {}:** {names}.", link(original_name));
    paragraphs([note, table(&TITLES, own)])
}

fn field_rows(schema: &Value) -> impl Iterator<Item = [String; 3]> {
    fields(&schema["properties"]).map(|(name, field)| {
        let is_required = items(&schema["required"]).any(|required| text(required) == name);
        [label(name, is_required), type_of(field), description(field)]
    })
}

/// Describes a schema in a few words, including its limits and its default.
pub(super) fn type_of(schema: &Value) -> String {
    join(std::iter::once(type_name(schema)).chain(constraints(schema)), ", ")
}

fn type_name(schema: &Value) -> String {
    if let Some(name) = referenced_name(schema) {
        link(name)
    } else if let Some(forms) = schema.get("oneOf") {
        let separator = if forms[0]["type"] == "array" { ", or a single " } else { " or " };
        join(items(forms).map(type_of), separator)
    } else if let Some(values) = schema.get("enum") {
        join(items(values).map(|value| format!("`{}`", text(value))), ", ")
    } else if let Some(types) = schema.get("type") {
        // `type` is either one name or an array of names.
        let names = types.as_str().into_iter().chain(items(types).map(text));
        let names = names.map(|name| match name {
            "array" => format!("array of {}", type_of(&schema["items"])),
            _ => name.to_owned(),
        });
        join(names, " or ")
    } else {
        "any JSON".to_owned()
    }
}

/// Returns a phrase for each of a schema's limits and for its default.
fn constraints(schema: &Value) -> Vec<String> {
    let phrases = [
        ("minimum", "at least {}"),
        ("maximum", "at most {}"),
        ("maxLength", "at most {} characters"),
        ("maxItems", "at most {} items"),
        ("default", "default {}"),
    ];

    let mut constraints = Vec::new();
    for (keyword, phrase) in phrases {
        let Some(value) = schema.get(keyword) else { continue };
        // Every count and size has a minimum of 0, which tells the reader nothing.
        if keyword == "minimum" && *value == 0 {
            continue;
        }

        constraints.push(phrase.replace("{}", yaml_serde::to_string(value).unwrap().trim()));
    }

    constraints
}
