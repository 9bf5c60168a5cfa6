//! Describes one endpoint of the OpenAPI document in Markdown: its parameters, body and responses.

use yaml_serde::Value;

use super::{
    document::{description, fields, items, referenced_name, text},
    parameters::CommonParameters,
    schemas::type_of,
    syntax::{join, link, paragraphs},
};

/// The error statuses that the page lists once, instead of under each endpoint.
pub(super) const COMMON_ERRORS: [&str; 11] =
    ["400", "401", "403", "408", "413", "415", "421", "429", "431", "500", "503"];

/// The end of the summary of an endpoint that differs from another only in the place of its key.
const VARIANT_SUFFIX: &str = " (key in the query string)";

pub(super) struct Endpoint<'a> {
    pub(super) method: String,
    pub(super) path: &'a str,
    operation: &'a Value,
}

/// Returns all operations, except that a GET operation also stands for the HEAD on its path.
pub(super) fn endpoints(document: &Value) -> Vec<Endpoint<'_>> {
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
    pub(super) fn id(&self) -> &'a str {
        text(&self.operation["operationId"])
    }

    pub(super) fn index_row(&self) -> [String; 2] {
        [format!("`{} {}`", self.method, self.path), link(text(&self.operation["summary"]))]
    }

    /// Returns the operation, unless the page describes it as a variant of another one.
    pub(super) fn described_operation(&self) -> Option<&'a Value> {
        (!text(&self.operation["summary"]).ends_with(VARIANT_SUFFIX)).then_some(self.operation)
    }

    pub(super) fn section(&self, document: &Value, common: &CommonParameters) -> String {
        let operation = self.operation;
        // In OpenAPI, an empty security requirement makes authentication optional.
        let is_public = items(&operation["security"]).any(|scheme| fields(scheme).count() == 0);
        let access = if is_public { " (needs no token)" } else { "" };
        let summary = text(&operation["summary"]);
        let heading = format!("### {summary}\n\n`{} {}`{access}", self.method, self.path);

        if let Some(original) = summary.strip_suffix(VARIANT_SUFFIX) {
            return format!(
                "{heading}\n\nThis is the same as {}, but `key` is a query parameter.",
                link(original)
            );
        }

        paragraphs([
            heading,
            text(&operation["description"]).to_owned(),
            common.describe(operation),
            operation.get("requestBody").map(request_body).unwrap_or_default(),
            responses(document, &operation["responses"]),
        ])
    }
}

fn request_body(body: &Value) -> String {
    let content = content(body);
    match description(body).as_str() {
        "" => format!("**Body:** {content}."),
        note => format!("**Body:** {content}. {}.", note.trim_end_matches('.')),
    }
}

/// Returns a list of an operation's own responses, followed by its less common errors.
fn responses(document: &Value, responses: &Value) -> String {
    let inline = fields(responses).filter(|(_, response)| referenced_name(response).is_none());
    let list = join(inline.map(|(status, response)| response_item(status, response)), "\n");
    let errors = uncommon_errors(document, responses);

    if errors.is_empty() { list } else { format!("{list}\n- **Errors:** {}.", errors.join(", ")) }
}

fn response_item(status: &str, response: &Value) -> String {
    let meaning = description(response).trim_end_matches('.').replace('\n', " ");
    match content(response).as_str() {
        "" => format!("- **{status}:** {meaning}."),
        body => format!("- **{status}** ({body}): {meaning}."),
    }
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
