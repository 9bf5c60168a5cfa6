//! Parses and validates patches, both in the body of a PATCH request and in batch items.

use kvstore_types::{Edit, Expiry, Ttl, Value};
use serde_json::value::RawValue;

use super::{
    json::{self, ObjectError, ROOT},
    ttl_input::TtlInput,
};
use crate::problem::{ApiProblem, ProblemKind, ValidationErrors};

/// The fields of a patch before validation.
pub(crate) struct PatchInput<'a> {
    pub(crate) merge: Option<&'a RawValue>,
    pub(crate) increment: Option<i64>,
    pub(crate) ttl: Option<TtlInput>,
    pub(crate) initial_ttl: Option<u64>,
}

/// Parses a request body that consists of a JSON merge patch (RFC 7396).
///
/// # Errors
/// Returns 400 if the body is not a JSON object that can be stored.
pub(crate) fn parse_merge(text: &str) -> Result<Edit, ApiProblem> {
    // The patch becomes part of the value, so it must satisfy the same rules as a value.
    Value::json(text).map_err(|reason| {
        ApiProblem::new(
            ProblemKind::BadJson,
            format!("The body is not a JSON document that can be stored: {reason}."),
        )
    })?;

    if !text.trim_ascii_start().starts_with('{') {
        // Under the RFC, anything but an object replaces the whole value. Rejecting it prevents a
        // JSON Patch that was sent with the wrong media type from overwriting the value.
        let mut errors = ValidationErrors::default();
        errors.push(ROOT, "a merge patch must be an object; use PUT to replace the whole value");
        return Err(ApiProblem::with_errors(ProblemKind::BadBody, errors));
    }

    Ok(Edit::Merge(text.to_owned()))
}

/// Parses the JSON body of a PATCH request.
///
/// # Errors
/// Returns 400 with a list of the validation errors.
pub(crate) fn parse_patch(text: &str) -> Result<(Edit, Expiry), ApiProblem> {
    json::check_syntax(text)?;

    let mut errors = ValidationErrors::default();
    match read_patch(text, &mut errors) {
        Some(patch) => Ok(patch),
        None => Err(ApiProblem::with_errors(ProblemKind::BadBody, errors)),
    }
}

/// Returns the patch in the body of a PATCH request if that body has no errors.
fn read_patch(text: &str, errors: &mut ValidationErrors) -> Option<(Edit, Expiry)> {
    let fields = json::fields(text, ROOT, &["merge", "increment", "ttl", "initial_ttl"], errors)?;
    // If the body has only unknown fields, those errors already list the supported fields.
    let is_empty_object = fields.iter().all(Option::is_none) && errors.count() == 0;
    if is_empty_object {
        errors.push(ROOT, "must contain merge, increment or ttl");
    }

    let [merge, increment, ttl, initial_ttl] = fields;
    let input = PatchInput {
        merge,
        increment: read_increment(increment, ROOT, errors),
        ttl: ttl.and_then(|raw| TtlInput::read(raw, ROOT, errors)),
        initial_ttl: read_initial_ttl(initial_ttl, ROOT, errors),
    };
    if errors.count() > 0 {
        return None;
    }

    input.validate(ROOT, errors)
}

/// `at` is the JSON pointer to the patch, which is the whole body or one item of a batch.
pub(super) fn read_increment(
    raw: Option<&RawValue>,
    at: &str,
    errors: &mut ValidationErrors,
) -> Option<i64> {
    json::optional_field(raw, at, "increment", "a 64-bit integer", errors)
}

pub(super) fn read_initial_ttl(
    raw: Option<&RawValue>,
    at: &str,
    errors: &mut ValidationErrors,
) -> Option<u64> {
    json::optional_field(raw, at, "initial_ttl", "an integer number of seconds", errors)
}

impl PatchInput<'_> {
    /// Validates the patch and returns it if it has no errors.
    pub(crate) fn validate(
        self,
        at: &str,
        errors: &mut ValidationErrors,
    ) -> Option<(Edit, Expiry)> {
        let errors_before = errors.count();
        let edit = match self.edit() {
            Ok(edit) => Some(edit),
            Err(error) => {
                error.record(at, errors);
                None
            }
        };
        let expiry = TtlInput::expiry_for_patch(self.ttl, || at.to_owned(), errors);

        if errors.count() > errors_before {
            return None;
        }
        Some((edit?, expiry))
    }

    /// Returns the edit to apply.
    fn edit(&self) -> Result<Edit, ObjectError> {
        if self.merge.is_some() && self.increment.is_some() {
            return Err(ObjectError::new("merge and increment cannot be combined"));
        }
        if let Some(by) = self.increment {
            return self.increment_edit(by);
        }

        if self.initial_ttl.is_some() {
            return Err(ObjectError::in_field(
                "initial_ttl",
                "initial_ttl requires increment, because it applies only when an increment \
                 creates the entry",
            ));
        }

        match self.merge {
            Some(merge) => {
                merge_edit(merge).map_err(|reason| ObjectError::in_field("merge", reason))
            }
            None => Ok(Edit::Keep),
        }
    }

    fn increment_edit(&self, by: i64) -> Result<Edit, ObjectError> {
        let Some(seconds) = self.initial_ttl else { return Ok(Edit::Increment(by)) };
        if self.ttl.is_some() {
            return Err(ObjectError::in_field(
                "initial_ttl",
                "initial_ttl and ttl cannot be combined, because ttl always sets the expiry",
            ));
        }

        let initial_ttl = Ttl::from_seconds(seconds)
            .map_err(|error| ObjectError::in_field("initial_ttl", error.to_string()))?;
        Ok(Edit::IncrementFor { by, initial_ttl })
    }
}

fn merge_edit(raw: &RawValue) -> Result<Edit, String> {
    let text = raw.get();
    if !text.starts_with('{') {
        return Err("must be an object".to_owned());
    }
    Value::json(text).map(|_| Edit::Merge(text.to_owned()))
}
