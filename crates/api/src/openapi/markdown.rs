//! Renders the OpenAPI document as the manual's REST reference.
//!
//! The template, `rest-api.md.in`, supplies the order of the endpoints and their examples. A line
//! `@operation ID` stands for the description of an endpoint, and its example follows that line.
#![cfg(test)]

// Unlike the `Value` of serde_json, this one keeps the order of fields.
use yaml_serde::Value;

use super::extra_parameters::EXTENSION;

const OPERATION_MARKER: &str = "@operation ";
/// The error statuses that the page lists once, instead of under each endpoint.
const COMMON_ERRORS: [&str; 11] =
    ["400", "401", "403", "408", "413", "415", "421", "429", "431", "500", "503"];

/// Returns the template with its `@` lines expanded.
pub(super) fn render(document: &Value, template: &str) -> String {
    let endpoints = endpoints(document);
    let endpoint_at = |line: &str| {
        let id = line.strip_prefix(OPERATION_MARKER)?;
        let found = endpoints.iter().find(|endpoint| endpoint.id() == id);
        Some(found.unwrap_or_else(|| panic!("the template names the unknown operation {id}")))
    };
    let components = &document["components"];
    let expand = |line: &str| match line {
        "@index" => table(
            &["Endpoint", "Purpose"],
            template.lines().filter_map(endpoint_at).map(Endpoint::index_row),
        ),
        "@conventions" => {
            let mut parts = text(&document["info"]["description"]).split("\n\n");
            parts.find(|part| part.starts_with("- ")).expect("a list of conventions").to_owned()
        }
        "@common-errors" => format!("{}.", COMMON_ERRORS.join(", ")),
        "@headers" => table(
            &["Header", "Description"],
            fields(&components["headers"])
                .map(|(name, header)| [format!("`{name}`"), description(header)]),
        ),
        "@schemas" => paragraphs(fields(&components["schemas"]).map(schema_section)),
        _ => endpoint_at(line).map_or_else(|| line.to_owned(), |found| found.section(document)),
    };
    join(template.lines().map(expand), "\n") + "\n"
}

/// Returns the IDs of the operations for which the template has no request with expected output.
pub(super) fn missing_examples<'a>(document: &'a Value, template: &str) -> Vec<&'a str> {
    let example_of = |endpoint: &Endpoint| {
        let mut sections = template.split(OPERATION_MARKER);
        let section = sections.find(|section| section.lines().next() == Some(endpoint.id()))?;
        let (commands, _output) = section.split_once("```sh\n")?.1.split_once("```\n```")?;
        commands.lines().find(|line| endpoint.is_requested_by(line))
    };
    let endpoints = endpoints(document);
    endpoints.iter().filter(|endpoint| example_of(endpoint).is_none()).map(Endpoint::id).collect()
}

struct Endpoint<'a> {
    method: String,
    path: &'a str,
    operation: &'a Value,
}

/// Returns all operations, except that a GET operation also stands for the HEAD on its path.
fn endpoints(document: &Value) -> Vec<Endpoint<'_>> {
    let mut endpoints = Vec::new();
    for (path, methods) in fields(&document["paths"]) {
        for (method, operation) in fields(methods) {
            if method != "head" || methods["get"].is_null() {
                endpoints.push(Endpoint { method: method.to_uppercase(), path, operation });
            }
        }
    }
    endpoints
}

impl<'a> Endpoint<'a> {
    fn id(&self) -> &'a str {
        text(&self.operation["operationId"])
    }

    /// Returns whether a line is a curl command with this endpoint's method and path.
    fn is_requested_by(&self, line: &str) -> bool {
        let method = line.split(' ').skip_while(|word| *word != "-X").nth(1).unwrap_or("GET");
        let Some((_, rest)) = line.split_once("http://") else { return false };
        let url = rest.split([' ', '?', '\'', '"']).next().unwrap_or_default();

        let mut segments = self.path.split('/').zip(url.split('/')).skip(1);
        line.starts_with("curl ")
            && method == self.method
            && url.matches('/').count() == self.path.matches('/').count()
            && segments.all(|(expected, actual)| expected == actual || expected.starts_with('{'))
    }

    fn index_row(&self) -> [String; 2] {
        [format!("`{} {}`", self.method, self.path), link(text(&self.operation["summary"]))]
    }

    fn section(&self, document: &Value) -> String {
        let operation = self.operation;
        let is_public = items(&operation["security"]).any(|scheme| fields(scheme).count() == 0);
        let access = if is_public { " (needs no token)" } else { "" };
        let summary = text(&operation["summary"]);
        let heading = format!("### {summary}\n\n`{} {}`{access}", self.method, self.path);

        if let Some(original) = summary.strip_suffix(" (key in the query string)") {
            return format!(
                "{heading}\n\nThis is the same as {}, but `key` is a query parameter.",
                link(original)
            );
        }
        let parameters = items(&operation["parameters"]).chain(items(&operation[EXTENSION]));
        let parameters = parameters.map(|parameter| {
            [
                label(text(&parameter["name"]), parameter["required"] == true),
                text(&parameter["in"]).to_owned(),
                type_of(&parameter["schema"]),
                description(parameter),
            ]
        });
        let body = operation.get("requestBody").map(|body| [content(body), description(body)]);
        paragraphs([
            heading,
            text(&operation["description"]).to_owned(),
            table(&["Parameter", "In", "Type", "Description"], parameters),
            body.map(|[content, note]| match note.as_str() {
                "" => format!("**Body:** {content}."),
                note => format!("**Body:** {content}. {}.", note.trim_end_matches('.')),
            })
            .unwrap_or_default(),
            responses(document, &operation["responses"]),
        ])
    }
}

fn responses(document: &Value, responses: &Value) -> String {
    let mut rows = Vec::new();
    let mut errors = Vec::new();
    for (status, response) in fields(responses) {
        match referenced_name(response) {
            None => rows.push([status.to_owned(), description(response), content(response)]),
            Some(_) if COMMON_ERRORS.contains(&status) => {}
            Some(name) => {
                let content = &document["components"]["responses"][name]["content"];
                let problems = fields(&content["application/problem+json"]["examples"]);
                for (name, _) in problems {
                    let urn = text(&document["components"]["examples"][name]["value"]["type"]);
                    let problem = urn.strip_prefix("urn:kvstore:problem:").expect("a problem type");
                    errors.push(format!("{status} `{problem}`"));
                }
            }
        }
    }

    let table = table(&["Status", "Meaning", "Body"], rows);
    if errors.is_empty() { table } else { format!("{table}\n\n**Errors:** {}.", errors.join(", ")) }
}

/// Describes the forms that a request or response body can have.
fn content(body: &Value) -> String {
    let forms = fields(&body["content"]).map(|(media_type, form)| match media_type {
        "application/json" => type_of(&form["schema"]),
        _ if form["schema"]["type"] == "string" => format!("`{media_type}`"),
        _ => format!("{} as `{media_type}`", type_of(&form["schema"])),
    });
    join(forms, ", or ")
}

fn schema_section((name, schema): (&str, &Value)) -> String {
    let forms = std::iter::once(schema).chain(items(&schema["oneOf"]));
    let tables = paragraphs(forms.map(field_table));
    let details =
        if tables.is_empty() { format!("**Type:** {}.", type_of(schema)) } else { tables };
    paragraphs([format!("### {name}"), text(&schema["description"]).to_owned(), details])
}

fn field_table(schema: &Value) -> String {
    let rows = fields(&schema["properties"]).map(|(name, field)| {
        let is_required = items(&schema["required"]).any(|required| text(required) == name);
        [label(name, is_required), type_of(field), description(field)]
    });
    table(&["Field", "Type", "Description"], rows)
}

/// Describes a schema in a few words, including its limits and its default.
fn type_of(schema: &Value) -> String {
    let name = if let Some(name) = referenced_name(schema) {
        link(name)
    } else if let Some(forms) = schema.get("oneOf") {
        let separator = if forms[0]["type"] == "array" { ", or a single " } else { " or " };
        join(items(forms).map(type_of), separator)
    } else if let Some(values) = schema.get("enum") {
        join(items(values).map(|value| format!("`{}`", text(value))), ", ")
    } else if let Some(types) = schema.get("type") {
        let names = types.as_str().into_iter().chain(items(types).map(text));
        let array = || format!("array of {}", type_of(&schema["items"]));
        join(names.map(|name| if name == "array" { array() } else { name.to_owned() }), " or ")
    } else {
        "any JSON".to_owned()
    };
    let notes = [
        ("minimum", "at least {}"),
        ("maximum", "at most {}"),
        ("maxLength", "at most {} characters"),
        ("maxItems", "at most {} items"),
        ("default", "default {}"),
    ];
    let notes = notes.into_iter().filter_map(|(keyword, phrase)| {
        // Every count and size has a minimum of 0, which tells the reader nothing.
        let value = schema.get(keyword).filter(|value| keyword != "minimum" || **value != 0)?;
        Some(phrase.replace("{}", yaml_serde::to_string(value).unwrap().trim()))
    });
    join(std::iter::once(name).chain(notes), ", ")
}

fn description(part: &Value) -> String {
    // The description of a nullable reference is on its first alternative.
    text(part.get("description").unwrap_or(&part["oneOf"][0]["description"])).to_owned()
}

fn referenced_name(part: &Value) -> Option<&str> {
    part["$ref"].as_str()?.rsplit('/').next()
}

fn label(name: &str, is_required: bool) -> String {
    if is_required { format!("`{name}` (required)") } else { format!("`{name}`") }
}

fn link(heading: &str) -> String {
    let anchor = heading.to_lowercase().replace(' ', "-").replace(['(', ')', ',', '\''], "");
    format!("[{heading}](#{anchor})")
}

/// Returns a table, or an empty string if there are no rows.
fn table<const N: usize>(
    titles: &[&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let escape = |cell: String| cell.replace('\n', " ").replace('|', "\\|");
    let rows =
        join(rows.into_iter().map(|row| format!("| {} |", row.map(escape).join(" | "))), "\n");
    if rows.is_empty() {
        return rows;
    }

    format!("| {} |\n|{}\n{rows}", titles.join(" | "), "---|".repeat(N))
}

fn paragraphs(parts: impl IntoIterator<Item = String>) -> String {
    join(parts.into_iter().filter(|part| !part.is_empty()), "\n\n")
}

fn join(parts: impl Iterator<Item = String>, separator: &str) -> String {
    Vec::from_iter(parts).join(separator)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_sequence().into_iter().flatten()
}

fn fields(value: &Value) -> impl Iterator<Item = (&str, &Value)> {
    value.as_mapping().into_iter().flatten().map(|(name, field)| (text(name), field))
}
