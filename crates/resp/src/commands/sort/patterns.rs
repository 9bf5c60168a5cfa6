//! The `BY` and `GET` patterns of `SORT`, which name one value for each element.
//!
//! The element replaces the first `*` of a pattern. For the element `7`, `weight:*` therefore names
//! the string `weight:7`, and `user:*->age` names the field `age` of the hash `user:7`. A key of any
//! other type counts as missing.

use bytes::Bytes;
use kvstore_structures::{Collection, Hash, ViewError};
use kvstore_types::{Key, Projection};

use crate::{
    commands::value_types::type_name, error::CommandError, handler::command::CommandContext,
    limits::SORT_LOOKUP_KEYS, protocol::reply::Reply,
};

const FIELD_ARROW: &[u8] = b"->";

#[derive(Clone, Copy)]
pub(super) enum Pattern<'a> {
    /// `#`, which stands for the element itself.
    Element,
    /// Any other pattern without `*`, whose value is always missing.
    Constant,
    Keys(KeyPattern<'a>),
}

#[derive(Clone, Copy)]
pub(super) struct KeyPattern<'a> {
    prefix: &'a [u8],
    /// The rest of the key's name, and optionally `->` and a field.
    suffix: &'a [u8],
}

impl<'a> Pattern<'a> {
    pub(super) fn parse(text: &'a [u8]) -> Self {
        match split_once(text, b"*") {
            Some((prefix, suffix)) => Self::Keys(KeyPattern { prefix, suffix }),
            None if text == b"#" => Self::Element,
            None => Self::Constant,
        }
    }

    /// Returns the value for each element, and charges the memory that it would need in a reply.
    pub(super) fn look_up(
        self,
        context: &mut CommandContext<'_>,
        elements: &[Bytes],
    ) -> Result<Vec<Option<Bytes>>, CommandError> {
        context.check_deadline()?;
        context.charge(elements.len() * size_of::<Reply>())?;

        match self {
            Self::Element => {
                context.charge(elements.iter().map(Bytes::len).sum())?;
                Ok(elements.iter().cloned().map(Some).collect())
            }
            Self::Constant => Ok(vec![None; elements.len()]),
            Self::Keys(pattern) => pattern.look_up(context, elements),
        }
    }
}

impl KeyPattern<'_> {
    fn look_up(
        self,
        context: &mut CommandContext<'_>,
        elements: &[Bytes],
    ) -> Result<Vec<Option<Bytes>>, CommandError> {
        // An arrow without a field is part of the key's name.
        let (name_end, field) = match split_once(self.suffix, FIELD_ARROW) {
            Some((name_end, field)) if !field.is_empty() => (name_end, Some(field)),
            _ => (self.suffix, None),
        };

        let mut values = Vec::with_capacity(elements.len());
        for batch in elements.chunks(SORT_LOOKUP_KEYS) {
            let names = batch.iter().map(|element| [self.prefix, element, name_end].concat());
            let keys = names.map(|name| context.key(&name)).collect::<Result<Vec<_>, _>>()?;

            context.view.load_undeclared(&keys)?;
            if let Some(field) = field {
                Collection::prefetch_field(context.view, &keys, field)?;
            }

            for key in keys {
                context.check_deadline()?;
                let value = match field {
                    Some(field) => field_value(context, &key, field)?,
                    None => string_value(context, &key)?,
                };
                context.charge(value.as_ref().map_or(0, Bytes::len))?;
                values.push(value);
            }
        }
        Ok(values)
    }
}

fn string_value(
    context: &mut CommandContext<'_>,
    key: &Key,
) -> Result<Option<Bytes>, CommandError> {
    match context.view.get(key, Projection::Full)? {
        Some(content) if type_name(&content) == "string" => Ok(Some(content.bytes)),
        _ => Ok(None),
    }
}

fn field_value(
    context: &mut CommandContext<'_>,
    key: &Key,
    field: &[u8],
) -> Result<Option<Bytes>, CommandError> {
    match Hash::open_once(context.view, key, &context.node.reply_budget) {
        Err(ViewError::WrongType) => Ok(None),
        hash => Ok(hash?.get(context.view, field)?),
    }
}

/// Returns the text before and after the first `separator`.
fn split_once<'a>(text: &'a [u8], separator: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let position = memchr::memmem::find(text, separator)?;
    let (before, rest) = text.split_at_checked(position)?;
    Some((before, rest.strip_prefix(separator)?))
}
