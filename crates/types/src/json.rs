//! JSON values: kept digit by digit, and checked so strictly that none can make a page unreadable for any client.

use std::{borrow::Cow, collections::HashSet, fmt};

use serde::{
    Deserialize,
    de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor},
};

use crate::limits::{JSON_DEPTH_MAX, JSON_NUMBER_CHARS_MAX};

/// Checks a document. The error says what some client could not read.
pub(crate) fn check_json(text: &str) -> Result<(), String> {
    let mut deserializer = serde_json::Deserializer::from_str(text);
    let checked =
        Strict { depth: 0 }.deserialize(&mut deserializer).and_then(|()| deserializer.end());
    checked.map_err(|error| json_fault(&error))?;
    if longest_number(text) > JSON_NUMBER_CHARS_MAX {
        return Err(format!("a number has more than {JSON_NUMBER_CHARS_MAX} characters"));
    }
    Ok(())
}

/// What is wrong with a JSON text, without the position, and not longer than a line: it may echo what was sent.
#[must_use]
pub fn json_fault(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let reason = text.rsplit_once(" at line ").map_or(&*text, |(reason, _)| reason);
    reason.chars().take(160).collect()
}

/// A JSON string that is borrowed from the document where it has no escapes.
#[derive(Deserialize)]
#[serde(transparent)]
pub struct Text<'a>(#[serde(borrow)] pub Cow<'a, str>);

/// The length of the longest run of characters that numbers are made of, outside of strings. The text is valid JSON.
fn longest_number(text: &str) -> usize {
    let (mut longest, mut run, mut in_string, mut escaped) = (0, 0, false, false);
    for byte in text.bytes() {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if in_string => escaped = true,
            b'"' => in_string = !in_string,
            b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E' if !in_string => {
                run += 1;
                longest = longest.max(run);
                continue;
            }
            _ => {}
        }
        run = 0;
    }
    longest
}

/// A visit to a value and all that it holds.
#[derive(Clone, Copy)]
struct Strict {
    depth: usize,
}

impl Strict {
    fn below<E: Error>(self) -> Result<Self, E> {
        if self.depth == JSON_DEPTH_MAX {
            return Err(E::custom(format_args!("it has more than {JSON_DEPTH_MAX} levels")));
        }
        Ok(Self { depth: self.depth + 1 })
    }
}

impl<'de> DeserializeSeed<'de> for Strict {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

macro_rules! takes {
    ($($visit:ident($type:ty)),+) => {
        $(fn $visit<E>(self, _: $type) -> Result<(), E> {
            Ok(())
        })+
    };
}

impl<'de> Visitor<'de> for Strict {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    takes!(visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64), visit_str(&str));

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        let below = self.below()?;
        while elements.next_element_seed(below)?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        let (below, mut names) = (self.below()?, HashSet::new());
        while let Some(name) = members.next_key::<Text<'de>>()? {
            let name: Cow<'de, str> = name.0;
            if names.contains(&name) {
                let shown: String = name.chars().take(80).collect();
                return Err(A::Error::custom(format_args!("the member {shown:?} occurs twice")));
            }
            names.insert(name);
            members.next_value_seed(below)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::Value;

    #[test]
    fn what_some_client_could_not_read_is_refused() {
        let deep = |levels: usize| "[".repeat(levels) + &"]".repeat(levels);
        for text in [
            " {\"a\": 1.10, \"b\": [null, true, \"\\u00e9\\\"9\"]} ",
            "-0",
            "\"x\"",
            "1e308",
            &deep(64),
            &"9".repeat(100),
        ] {
            assert_eq!(Value::json(text).expect(text).bytes, text.as_bytes(), "digit by digit");
        }
        for (text, why) in [
            ("", "EOF"),
            ("{\"a\": 1,}", "trailing"),
            ("1 2", "trailing"),
            ("{\"a\":{\"b\":1,\"\\u0062\":2}}", "occurs twice"),
            ("[\"\\ud800x\"]", "escape"),
            ("1e999", "number"),
            ("NaN", "expected"),
            (&deep(65), "levels"),
            (&format!("[{}]", "9".repeat(101)), "100 characters"),
        ] {
            let said = Value::json(text).expect_err(text);
            assert!(said.contains(why), "{text:.40} said {said}");
        }
    }
}
