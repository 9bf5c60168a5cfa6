//! Problems that many operations answer with alike are written down once: the document stays small enough to read.

use std::collections::BTreeMap;

use utoipa::openapi::{Components, Ref, RefOr, Response, path::Operation as OpenApiOperation};

use super::problems::PROBLEM_MEDIA_TYPE;

/// Responses by what they say, each with its name.
#[derive(Default)]
pub(super) struct SharedResponses {
    names: BTreeMap<String, String>,
    responses: BTreeMap<String, RefOr<Response>>,
}

impl SharedResponses {
    /// Takes the problems of an operation and leaves references to them. Done operation by operation, since all the copies together
    /// would take many times the memory of the document.
    pub(super) fn extract_from(&mut self, operation: &mut OpenApiOperation) {
        for (status, response) in &mut operation.responses.responses {
            let RefOr::T(inline) = &*response else { continue };
            let is_problem = status.starts_with(['4', '5'])
                && inline.content.keys().all(|media| media == PROBLEM_MEDIA_TYPE);
            if let Some(name) = is_problem.then(|| self.name(status, inline)).flatten() {
                *response = RefOr::Ref(Ref::from_response_name(name));
            }
        }
    }

    /// Puts them into the parts that the document shares.
    pub(super) fn add_components(self, components: &mut Components) {
        components.responses.extend(self.responses);
    }

    /// The name of a response, a new one where none says the same. `None` where it can't be told.
    fn name(&mut self, status: &str, response: &Response) -> Option<String> {
        let serialized = serde_json::to_string(response).ok()?;
        if let Some(name) = self.names.get(&serialized) {
            return Some(name.clone());
        }
        let with_status = self
            .responses
            .keys()
            .filter(|name| name.starts_with(&format!("problem-{status}")))
            .count();
        let name = format!("problem-{status}-{}", with_status + 1);
        self.responses.insert(name.clone(), RefOr::T(response.clone()));
        self.names.insert(serialized, name.clone());
        Some(name)
    }
}
