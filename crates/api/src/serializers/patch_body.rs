//! Deserialization of patches: the body of a PATCH, and what an item of a batch changes, from JSON to domain types.

use kvstore_types::{Edit, Expiry, Ttl, Value};
use serde_json::value::RawValue;

use super::{json, ttl_input::TtlInput};
use crate::problem::{Kind, Problem, ValidationErrors};

/// The members of a patch, before their rules are checked.
#[derive(Default)]
pub(crate) struct PatchInput<'a> {
    pub(crate) merge: Option<&'a RawValue>,
    pub(crate) increment: Option<i64>,
    pub(crate) ttl: Option<TtlInput>,
    pub(crate) initial_ttl: Option<u64>,
}

/// Parses a merge patch (RFC 7396) that is a body of its own.
///
/// # Errors
/// 400: it is no JSON object that can be kept.
pub(crate) fn parse_merge(text: &str) -> Result<Edit, Problem> {
    // A patch becomes part of the value.
    Value::json(text).map_err(|reason| {
        Problem::new(
            Kind::BadJson,
            format!("The body is no JSON document that can be kept: {reason}."),
        )
    })?;
    if !text.trim_ascii_start().starts_with('{') {
        // By the RFC it would take the value's place. A JSON Patch with the wrong media type would, too.
        let mut errors = ValidationErrors::default();
        errors.push(
            "",
            "a merge patch must be an object; PUT puts something else in the value's place",
        );
        return Err(Problem::with_errors(Kind::BadBody, errors));
    }
    Ok(Edit::Merge(text.to_owned()))
}

/// Parses the body of a patch.
///
/// # Errors
/// 400 with each fault.
pub(crate) fn parse_patch(text: &str) -> Result<(Edit, Expiry), Problem> {
    json::check_syntax(text)?;
    let mut errors = ValidationErrors::default();
    let patch = json::fields(text, "", &["merge", "increment", "ttl", "initial_ttl"], &mut errors)
        .and_then(|fields| {
            if fields.iter().all(Option::is_none) && errors.count() == 0 {
                errors.push("", "it must have one of the members merge, increment and ttl");
            }
            let input = PatchInput::read("", fields, &mut errors);
            if errors.count() == 0 { input.validate("", &mut errors) } else { None }
        });
    patch.filter(|_| errors.count() == 0).ok_or_else(|| Problem::with_errors(Kind::BadBody, errors))
}

impl<'a> PatchInput<'a> {
    /// Reads the members one by one, noting each that has another type than it must.
    pub(crate) fn read(
        at: &str,
        fields: [Option<&'a RawValue>; 4],
        errors: &mut ValidationErrors,
    ) -> Self {
        let [merge, increment, ttl, initial_ttl] = fields;
        Self {
            merge,
            increment: increment.and_then(|raw| {
                json::field(
                    raw,
                    || json::pointer(at, "increment"),
                    "a whole number of 64 bits",
                    errors,
                )
            }),
            ttl: ttl.and_then(|raw| TtlInput::read(raw, at, errors)),
            initial_ttl: initial_ttl.and_then(|raw| {
                json::field(
                    raw,
                    || json::pointer(at, "initial_ttl"),
                    "a whole number of seconds",
                    errors,
                )
            }),
        }
    }

    /// The patch, if it breaks no rule.
    pub(crate) fn validate(
        self,
        at: &str,
        errors: &mut ValidationErrors,
    ) -> Option<(Edit, Expiry)> {
        let errors_before = errors.count();
        let edit = self.edit().map_err(|(field, reason)| {
            errors.push(
                if field.is_empty() { at.to_owned() } else { json::pointer(at, field) },
                reason,
            );
        });
        let expiry = TtlInput::expiry_for_patch(self.ttl, || at.to_owned(), errors);
        edit.ok().filter(|_| errors.count() == errors_before).map(|edit| (edit, expiry))
    }

    /// What happens to the value, or the member that is wrong and why.
    fn edit(&self) -> Result<Edit, (&'static str, String)> {
        match (self.merge, self.increment, self.initial_ttl) {
            (Some(_), Some(_), _) => {
                Err(("", "it must have merge or increment, and not both".into()))
            }
            (_, None, Some(_)) => Err((
                "initial_ttl",
                "it belongs to an increment, which makes an entry where there is none".into(),
            )),
            (None, Some(_), Some(_)) if self.ttl.is_some() => {
                Err(("initial_ttl", "ttl sets the expiry in any case; send one of them".into()))
            }
            (Some(merge), None, None) => merge_edit(merge).map_err(|reason| ("merge", reason)),
            (None, Some(by), None) => Ok(Edit::Increment(by)),
            (None, Some(by), Some(seconds)) => {
                let initial_ttl = Ttl::from_seconds(seconds)
                    .map_err(|error| ("initial_ttl", error.to_string()))?;
                Ok(Edit::IncrementFor { by, initial_ttl })
            }
            (None, None, None) => Ok(Edit::Keep),
        }
    }
}

fn merge_edit(raw: &RawValue) -> Result<Edit, String> {
    let text = raw.get();
    if !text.starts_with('{') {
        return Err("it must be an object".to_owned());
    }
    Value::json(text).map(|_| Edit::Merge(text.to_owned()))
}
