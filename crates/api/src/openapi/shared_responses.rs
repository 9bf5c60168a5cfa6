//! Moves identical error responses into the document's shared components, which keeps the document
//! small enough to read.

use std::collections::BTreeMap;

use utoipa::openapi::{Components, Ref, RefOr, Response, path::Operation as OpenApiOperation};

use super::problems::PROBLEM_MEDIA_TYPE;

/// The distinct error responses, and a map from each serialized response to its component name.
#[derive(Default)]
pub(super) struct SharedResponses {
    names: BTreeMap<String, String>,
    responses: BTreeMap<String, RefOr<Response>>,
}

impl SharedResponses {
    /// Replaces an operation's error responses with references. This is called for one operation at
    /// a time because holding all duplicates at once would use many times the memory of the final
    /// document.
    pub(super) fn extract_from(&mut self, operation: &mut OpenApiOperation) {
        for (status, response) in &mut operation.responses.responses {
            let RefOr::T(inline) = &*response else { continue };
            let is_problem = status.starts_with(['4', '5'])
                && inline.content.keys().all(|media| media == PROBLEM_MEDIA_TYPE);
            if is_problem && let Some(name) = self.register(status, inline) {
                *response = RefOr::Ref(Ref::from_response_name(name));
            }
        }
    }

    /// Adds the collected responses to the document's shared components.
    pub(super) fn add_components(self, components: &mut Components) {
        components.responses.extend(self.responses);
    }

    /// Returns the component name for `response`, and registers it if no identical response exists.
    /// Returns `None` if it cannot be serialized.
    fn register(&mut self, status: &str, response: &Response) -> Option<String> {
        let serialized = serde_json::to_string(response).ok()?;
        if let Some(name) = self.names.get(&serialized) {
            return Some(name.clone());
        }

        let prefix = format!("problem-{status}");
        let same_status_count =
            self.responses.keys().filter(|name| name.starts_with(&prefix)).count();
        let name = format!("{prefix}-{}", same_status_count + 1);

        self.responses.insert(name.clone(), RefOr::T(response.clone()));
        self.names.insert(serialized, name.clone());
        Some(name)
    }
}
