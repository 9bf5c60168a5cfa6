//! Renders the OpenAPI document as the manual's REST reference.
//!
//! The template, `rest-api.md.in`, supplies the order of the endpoints and their examples. A line
//! `@operation ID` stands for the description of an endpoint, and its example follows that line.
#![cfg(test)]

mod document;
mod endpoint;
mod examples;
mod parameters;
mod schemas;
mod syntax;

use yaml_serde::Value;

pub(super) use self::examples::missing_examples;
use self::{
    document::{description, fields, text},
    endpoint::{COMMON_ERRORS, Endpoint, endpoints},
    examples::OPERATION_MARKER,
    parameters::CommonParameters,
    schemas::schema_sections,
    syntax::{join, table},
};

/// Returns the template with its `@` lines expanded.
pub(super) fn render(document: &Value, template: &str) -> String {
    let endpoints = endpoints(document);
    let components = &document["components"];
    let common = CommonParameters::of(endpoints.iter().filter_map(Endpoint::described_operation));

    let lines = template.lines().map(|line| match line {
        "@index" => index_table(&endpoints, template),
        "@conventions" => conventions(document),
        "@common-errors" => format!("{}.", COMMON_ERRORS.join(", ")),
        "@common-parameters" => common.table(),
        "@headers" => header_table(&components["headers"]),
        "@schemas" => schema_sections(&components["schemas"]),
        _ => match endpoint_at(&endpoints, line) {
            Some(endpoint) => endpoint.section(document, &common),
            None => line.to_owned(),
        },
    });

    join(lines, "\n") + "\n"
}

/// Returns the endpoint that a template line names, or `None` if it is not an `@operation` line.
fn endpoint_at<'a>(endpoints: &'a [Endpoint<'a>], line: &str) -> Option<&'a Endpoint<'a>> {
    let id = line.strip_prefix(OPERATION_MARKER)?;
    let found = endpoints.iter().find(|endpoint| endpoint.id() == id);
    Some(found.unwrap_or_else(|| panic!("the template names the unknown operation {id}")))
}

/// Lists the endpoints in the order of the template.
fn index_table(endpoints: &[Endpoint<'_>], template: &str) -> String {
    let listed = template.lines().filter_map(|line| endpoint_at(endpoints, line));
    table(&["Endpoint", "Purpose"], listed.map(Endpoint::index_row))
}

/// Returns the first bulleted list in the document's introduction.
fn conventions(document: &Value) -> String {
    let mut parts = text(&document["info"]["description"]).split("\n\n");
    parts.find(|part| part.starts_with("- ")).expect("a list of conventions").to_owned()
}

fn header_table(headers: &Value) -> String {
    let rows = fields(headers).map(|(name, header)| [format!("`{name}`"), description(header)]);
    table(&["Header", "Description"], rows)
}
