//! `WireEntry`: the JSON form of an entry, with the one list of its members. Restore, import and the client read it, and the OpenAPI
//! document describes it by the same list. What a member's text means is left to them.

use std::fmt;

use serde::{
    Deserialize, Deserializer,
    de::{Error, MapAccess, Visitor},
};
use serde_json::value::RawValue;

use crate::json::Text;

/// A member of an entry's JSON form.
#[derive(Debug, Clone, Copy)]
pub struct WireMember {
    /// Its name.
    pub name: &'static str,
    /// Its type.
    pub form: MemberForm,
    /// Whether a whole entry may lack it.
    pub is_optional: bool,
    /// What it means.
    pub description: &'static str,
}

/// The type of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberForm {
    /// Any JSON; `null` too.
    Json,
    /// A string.
    Text,
    /// A whole number from 1 on.
    Counter,
    /// A time in RFC 3339, with six decimals.
    Time,
}

macro_rules! members {
    ($($name:ident $form:ident $presence:ident $description:literal)*) => {
        /// The members of an entry, each as its JSON text.
        #[derive(Debug, Clone, Copy)]
        pub struct WireEntry<'a> { $(#[doc = $description] pub $name: Option<&'a RawValue>,)* }

        const COUNT: usize = [$(stringify!($name)),*].len();

        impl<'a> WireEntry<'a> {
            /// The names of the members, in the order of answers.
            pub const NAMES: [&'static str; COUNT] = [$(stringify!($name)),*];
            /// The members, in the same order.
            pub const MEMBERS: [WireMember; COUNT] = [$(
                WireMember { name: stringify!($name), form: MemberForm::$form, is_optional: $presence, description: $description }
            ),*];

            /// An entry of texts in the same order.
            #[must_use]
            pub const fn from_texts([$($name),*]: [Option<&'a RawValue>; COUNT]) -> Self {
                Self { $($name),* }
            }

            /// The members that it has, by name.
            pub fn members(&self) -> impl Iterator<Item = (&'static str, &'a RawValue)> + use<'a> {
                [$((stringify!($name), self.$name)),*].into_iter().filter_map(|(name, text)| Some((name, text?)))
            }
        }
    };
}

const OPTIONAL: bool = true;
const REQUIRED: bool = false;

members! {
    key          Text    REQUIRED "The key."
    value        Json    REQUIRED "The value."
    encoding     Text    OPTIONAL "There where the value is base64."
    content_type Text    OPTIONAL "The media type that the value was stored with, if it has one."
    version      Counter REQUIRED "1 at creation, one more at each update."
    revision     Counter REQUIRED "The batch that wrote this state; the ETag."
    created_at   Time    REQUIRED "When the key was created."
    updated_at   Time    REQUIRED "When it was last written."
    expires_at   Time    OPTIONAL "When it expires, if it does."
}

impl<'a> WireEntry<'a> {
    /// Reads an object, and hands each member that is not in the list to `unknown`. A member that is `null` is absent, but for the value.
    ///
    /// # Errors
    /// The text is no JSON object, a member occurs twice, or `unknown` refuses one.
    pub fn parse(
        text: &'a str,
        unknown: impl FnMut(&str, &'a RawValue) -> Result<(), String>,
    ) -> serde_json::Result<Self> {
        let mut deserializer = serde_json::Deserializer::from_str(text);
        let entry = deserializer.deserialize_map(EntryVisitor(unknown))?;
        deserializer.end().map(|()| entry)
    }
}

/// For answers, which may grow: unknown members are passed over.
impl<'de> Deserialize<'de> for WireEntry<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(EntryVisitor(|_: &str, _| Ok(())))
    }
}

struct EntryVisitor<F>(F);

impl<'a, F: FnMut(&str, &'a RawValue) -> Result<(), String>> Visitor<'a> for EntryVisitor<F> {
    type Value = WireEntry<'a>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object with a key and a value")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut texts: [Option<&RawValue>; COUNT] = [None; COUNT];
        while let Some((Text(name), text)) = map.next_entry()? {
            match WireEntry::NAMES.iter().zip(&mut texts).find(|(known, _)| **known == name) {
                Some((known, Some(_))) => return Err(A::Error::duplicate_field(known)),
                Some((_, slot)) => *slot = Some(text),
                None => self.0(&name, text).map_err(A::Error::custom)?,
            }
        }
        for (member, slot) in WireEntry::MEMBERS.iter().zip(&mut texts) {
            slot.take_if(|text| member.form != MemberForm::Json && text.get() == "null");
        }
        Ok(WireEntry::from_texts(texts))
    }
}
