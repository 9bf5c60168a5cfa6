//! Deserialization of patches: the body of a PATCH, and what an item of a batch changes, from JSON to domain types.

use kvstore_types::{Edit, Expiry, Ttl, Value};
use serde_json::value::RawValue;

use super::{given_ttl::GivenTtl, json};
use crate::problem::{Faults, Kind, Problem};

/// The members of a patch, before their rules are checked.
#[derive(Default)]
pub(crate) struct GivenPatch<'a> {
    pub(crate) merge: Option<&'a RawValue>,
    pub(crate) increment: Option<i64>,
    pub(crate) ttl: Option<GivenTtl>,
    pub(crate) initial_ttl: Option<u64>,
}

/// Parses a merge patch (RFC 7396) that is a body of its own.
///
/// # Errors
/// 400: it is no JSON object that can be kept.
pub(crate) fn parse_merge(text: &str) -> Result<Edit, Problem> {
    // A patch becomes part of the value.
    Value::json(text).map_err(|why| {
        Problem::new(
            Kind::BadJson,
            format!("The body is no JSON document that can be kept: {why}."),
        )
    })?;
    if !text.trim_ascii_start().starts_with('{') {
        // By the RFC it would take the value's place. A JSON Patch with the wrong media type would, too.
        let mut faults = Faults::default();
        faults.push(
            "",
            "a merge patch must be an object; PUT puts something else in the value's place",
        );
        return Err(Problem::with_faults(Kind::BadItems, faults));
    }
    Ok(Edit::Merge(text.to_owned()))
}

/// Parses the body of a patch.
///
/// # Errors
/// 400 with each fault.
pub(crate) fn parse_patch(text: &str) -> Result<(Edit, Expiry), Problem> {
    json::check_syntax(text)?;
    let mut faults = Faults::default();
    let patch = json::members(text, "", &["merge", "increment", "ttl", "initial_ttl"], &mut faults)
        .and_then(|members| {
            if members.iter().all(Option::is_none) && faults.count() == 0 {
                faults.push("", "it must have one of the members merge, increment and ttl");
            }
            let given = GivenPatch::read("", members, &mut faults);
            if faults.count() == 0 { given.check("", &mut faults) } else { None }
        });
    patch
        .filter(|_| faults.count() == 0)
        .ok_or_else(|| Problem::with_faults(Kind::BadItems, faults))
}

impl<'a> GivenPatch<'a> {
    /// Reads the members one by one, noting each that has another type than it must.
    pub(crate) fn read(at: &str, members: [Option<&'a RawValue>; 4], faults: &mut Faults) -> Self {
        let [merge, increment, ttl, initial_ttl] = members;
        Self {
            merge,
            increment: increment.and_then(|raw| {
                json::member(
                    raw,
                    || json::pointer(at, "increment"),
                    "a whole number of 64 bits",
                    faults,
                )
            }),
            ttl: ttl.and_then(|raw| GivenTtl::read(raw, at, faults)),
            initial_ttl: initial_ttl.and_then(|raw| {
                json::member(
                    raw,
                    || json::pointer(at, "initial_ttl"),
                    "a whole number of seconds",
                    faults,
                )
            }),
        }
    }

    /// The patch, if it breaks no rule.
    pub(crate) fn check(self, at: &str, faults: &mut Faults) -> Option<(Edit, Expiry)> {
        let before = faults.count();
        let edit = self.edit().map_err(|(member, why)| {
            faults.push(
                if member.is_empty() { at.to_owned() } else { json::pointer(at, member) },
                why,
            );
        });
        let expiry = GivenTtl::of_patch(self.ttl, || at.to_owned(), faults);
        edit.ok().filter(|_| faults.count() == before).map(|edit| (edit, expiry))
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
            (Some(merge), None, None) => merge_of(merge).map_err(|why| ("merge", why)),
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

fn merge_of(raw: &RawValue) -> Result<Edit, String> {
    let text = raw.get();
    if !text.starts_with('{') {
        return Err("it must be an object".to_owned());
    }
    Value::json(text).map(|_| Edit::Merge(text.to_owned()))
}
