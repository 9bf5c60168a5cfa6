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
    let components = &document["components"];

    let lines = template.lines().map(|line| match line {
        "@index" => index_table(&endpoints, template),
        "@conventions" => conventions(document),
        "@common-errors" => format!("{}.", COMMON_ERRORS.join(", ")),
        "@headers" => header_table(&components["headers"]),
        "@schemas" => paragraphs(fields(&components["schemas"]).map(schema_section)),
        _ => match endpoint_at(&endpoints, line) {
            Some(endpoint) => endpoint.section(document),
            None => line.to_owned(),
        },
    });

    join(lines, "\n") + "\n"
}

/// Returns the IDs of the operations for which the template has no request with expected output.
pub(super) fn missing_examples<'a>(document: &'a Value, template: &str) -> Vec<&'a str> {
    let endpoints = endpoints(document);
    let missing = endpoints.iter().filter(|endpoint| endpoint.example(template).is_none());
    missing.map(Endpoint::id).collect()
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
            let is_covered_by_get = method == "head" && !methods["get"].is_null();
            if !is_covered_by_get {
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

    /// Returns the template's curl command for this endpoint, if expected output follows it.
    fn example<'t>(&self, template: &'t str) -> Option<&'t str> {
        let mut sections = template.split(OPERATION_MARKER);
        let section = sections.find(|section| section.lines().next() == Some(self.id()))?;

        let (_, example) = section.split_once("```sh\n")?;
        let (commands, _output) = example.split_once("```\n```")?;
        commands.lines().find(|line| self.is_requested_by(line))
    }

    /// Returns whether a line is a curl command with this endpoint's method and path.
    fn is_requested_by(&self, line: &str) -> bool {
        let mut words_from_flag = line.split(' ').skip_while(|word| *word != "-X");
        let method = words_from_flag.nth(1).unwrap_or("GET");
        let Some((_, after_scheme)) = line.split_once("http://") else { return false };
        let host_and_path = after_scheme.split([' ', '?', '\'', '"']).next().unwrap_or_default();

        line.starts_with("curl ") && method == self.method && self.matches_path(host_and_path)
    }

    /// Returns whether a URL such as `host/livez` has this endpoint's path. A placeholder such as
    /// `{key}` matches any segment.
    fn matches_path(&self, host_and_path: &str) -> bool {
        if host_and_path.matches('/').count() != self.path.matches('/').count() {
            return false;
        }

        // The part before the first slash is the host, which is not compared.
        let mut segments = self.path.split('/').zip(host_and_path.split('/')).skip(1);
        segments.all(|(expected, actual)| expected == actual || expected.starts_with('{'))
    }

    fn index_row(&self) -> [String; 2] {
        [format!("`{} {}`", self.method, self.path), link(text(&self.operation["summary"]))]
    }

    fn section(&self, document: &Value) -> String {
        let operation = self.operation;
        // In OpenAPI, an empty security requirement makes authentication optional.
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

        paragraphs([
            heading,
            text(&operation["description"]).to_owned(),
            parameter_table(operation),
            operation.get("requestBody").map(request_body).unwrap_or_default(),
            responses(document, &operation["responses"]),
        ])
    }
}

fn parameter_table(operation: &Value) -> String {
    let parameters = items(&operation["parameters"]).chain(items(&operation[EXTENSION]));
    let rows = parameters.map(|parameter| {
        [
            label(text(&parameter["name"]), parameter["required"] == true),
            text(&parameter["in"]).to_owned(),
            type_of(&parameter["schema"]),
            description(parameter),
        ]
    });

    table(&["Parameter", "In", "Type", "Description"], rows)
}

fn request_body(body: &Value) -> String {
    let content = content(body);
    match description(body).as_str() {
        "" => format!("**Body:** {content}."),
        note => format!("**Body:** {content}. {}.", note.trim_end_matches('.')),
    }
}

/// Returns a table of an operation's own responses, followed by its less common errors.
fn responses(document: &Value, responses: &Value) -> String {
    let inline = fields(responses).filter(|(_, response)| referenced_name(response).is_none());
    let rows = inline
        .map(|(status, response)| [status.to_owned(), description(response), content(response)]);
    let errors = uncommon_errors(document, responses);

    let table = table(&["Status", "Meaning", "Body"], rows);
    if errors.is_empty() { table } else { format!("{table}\n\n**Errors:** {}.", errors.join(", ")) }
}

/// Returns the status and type of each problem whose status is not in `COMMON_ERRORS`.
fn uncommon_errors(document: &Value, responses: &Value) -> Vec<String> {
    let mut errors = Vec::new();
    for (status, response) in fields(responses) {
        // Error responses are references to shared responses.
        if let Some(name) = referenced_name(response)
            && !COMMON_ERRORS.contains(&status)
        {
            let problems = problem_types(&document["components"], name);
            errors.extend(problems.iter().map(|problem| format!("{status} `{problem}`")));
        }
    }
    errors
}

/// Returns the problem types for which a shared response has examples, without their URN prefix.
fn problem_types<'a>(components: &'a Value, response_name: &str) -> Vec<&'a str> {
    let content = &components["responses"][response_name]["content"];
    let examples = fields(&content["application/problem+json"]["examples"]);

    examples
        .map(|(name, _)| {
            let urn = text(&components["examples"][name]["value"]["type"]);
            urn.strip_prefix("urn:kvstore:problem:").expect("a problem type")
        })
        .collect()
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
    let rows = join(rows.into_iter().map(table_row), "\n");
    if rows.is_empty() {
        return rows;
    }

    format!("| {} |\n|{}\n{rows}", titles.join(" | "), "---|".repeat(N))
}

fn table_row<const N: usize>(cells: [String; N]) -> String {
    let escaped = cells.map(|cell| cell.replace('\n', " ").replace('|', "\\|"));
    format!("| {} |", escaped.join(" | "))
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
