//! Lines of JSON, or an array of such items, as a source.

use anyhow::Context;
use kvstore_client::{ImportLine, Lines};

use super::{
    batcher::{Batcher, Becomes, Given},
    input::Input,
    losses::{EXPIRES_EARLIER, LATER_MEMBERS},
    other_items::{Refused, Translated, translate},
    parts::{Got, Parts},
};
use crate::{json::Members, limits::IMPORT_LINE_BYTES_MAX};

/// Gives every line or item to the batcher.
///
/// `lines` says for each what it is to become: an expiry is counted from the moment at which its line is read.
pub(super) fn read(
    input: &mut Input,
    lines: impl Fn() -> Lines,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    let mut json = Vec::new();
    let mut parts = Parts::new(input.reader());
    loop {
        json.clear();
        json.shrink_to(JSON_KEPT_BYTES);
        let got = parts.next(batcher).with_context(|| {
            format!("{} {}: the input can't be read", batcher.unit(), batcher.next_line())
        });
        let (becomes, loses) = match got {
            Ok(Got::End) => return Ok(()),
            Ok(Got::Part) => becomes(parts.text(), lines(), &mut json),
            Ok(Got::LastLine) => match becomes(parts.text(), lines(), &mut json) {
                (Becomes::Fault(reason), _) => (
                    Becomes::Fault(format!(
                        "{reason}; it is the last line and has no line break: the input may be cut off"
                    )),
                    None,
                ),
                whole => whole,
            },
            Ok(Got::TooLong) => (Becomes::Fault(too_long()), None),
            Ok(Got::CutOff) => {
                (Becomes::Fault("the input ends within the array: it may be cut off".into()), None)
            }
            Err(error) => {
                // What came before is whole, and is stored.
                batcher.flush()?;
                return Err(error);
            }
        };
        batcher.take(Given { raw: parts.raw(), becomes, loses })?;
    }
}

/// A buffer that grew beyond this for one long item is let go after it.
const JSON_KEPT_BYTES: usize = 1 << 20;

/// What a text comes to that is an item of ours, or of a program that is known.
pub(super) fn becomes<'a>(
    line: &[u8],
    lines: Lines,
    json: &'a mut Vec<u8>,
) -> (Becomes<'a>, Option<&'static str>) {
    json.clear();
    let text = line.trim_ascii();
    if text.is_empty() {
        return (Becomes::Nothing, None);
    }
    match ImportLine::parse(text, lines) {
        Ok(item) if item.has_expired => (Becomes::Expired { key: item.key }, None),
        Ok(item) => {
            item.write_to(json);
            let loses = item
                .expires_earlier
                .then_some(EXPIRES_EARLIER)
                .or_else(|| item.has_later_members.then_some(LATER_MEMBERS));
            (Becomes::Item { key: item.key, json }, loses)
        }
        Err(error) => {
            match str::from_utf8(text).map_err(|_| Refused::Unknown).and_then(translate) {
                Ok(Translated { item, loses }) => match ImportLine::parse(item.as_bytes(), lines) {
                    Ok(item) if item.has_expired => (Becomes::Expired { key: item.key }, None),
                    Ok(item) => {
                        item.write_to(json);
                        (
                            Becomes::Item { key: item.key, json },
                            loses.or_else(|| item.expires_earlier.then_some(EXPIRES_EARLIER)),
                        )
                    }
                    Err(error) => (Becomes::Fault(error.to_string()), None),
                },
                Err(Refused::Unknown) if is_row(text) => (
                    Becomes::Fault(format!(
                        "{error}; to make a document of each row, name the member with the key, as in --key id"
                    )),
                    None,
                ),
                Err(Refused::Unknown) => (Becomes::Fault(error.to_string()), None),
                Err(Refused::Foreign(reason)) => (Becomes::Foreign(reason), None),
                Err(Refused::Fault(reason)) => (Becomes::Fault(reason), None),
            }
        }
    }
}

/// An object with neither a key nor a value.
fn is_row(text: &[u8]) -> bool {
    str::from_utf8(text)
        .ok()
        .and_then(Members::of)
        .is_some_and(|members| members.get("key").or(members.get("value")).is_none())
}

fn too_long() -> String {
    format!(
        "it is longer than {IMPORT_LINE_BYTES_MAX} bytes, more than an import takes; store such a value with `kvstore put KEY --file FILE`, \
         on a server whose --max-value-bytes and --max-body-bytes allow it"
    )
}
