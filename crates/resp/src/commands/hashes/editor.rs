//! Edits the fields of a hash, whichever way it is stored. A small hash without field TTLs is a
//! JSON object, which the code calls a *document*. Any other hash is a collection.

use std::borrow::Cow;

use bytes::Bytes;
use kvstore_service::{Collection, FieldExpiry, FieldTtl, MemberUse, TransactionView};

use crate::{
    data::hash::{document::RedisHash, element::HashElement},
    error::CommandError,
};

/// A command that sets a TTL in a JSON object should have called `update_with_ttls`.
const NOT_CONVERTED: CommandError =
    CommandError::text("ERR internal error: the hash was not prepared for field TTLs");

pub(super) enum HashEditor<'a> {
    Document(&'a mut RedisHash),
    Collection(&'a mut Collection, &'a mut TransactionView),
}

impl HashEditor<'_> {
    /// Reads ahead for the next fields of a large hash. Call this before editing the item at
    /// `index`. The first string of each item is the name of a field.
    pub(crate) fn prefetch<const N: usize>(
        &mut self,
        items: &[[Bytes; N]],
        index: usize,
    ) -> Result<(), CommandError> {
        if let Self::Collection(hash, view) = self {
            hash.prefetch(view, (items, index), |item| {
                (item.first().map_or(&[], |field| field), MemberUse::Edit)
            })?;
        }
        Ok(())
    }

    pub(crate) fn get(&mut self, field: &[u8]) -> Result<Option<Cow<'_, [u8]>>, CommandError> {
        Ok(match self {
            Self::Document(hash) => hash.get(field).map(HashElement::bytes),
            Self::Collection(hash, view) => {
                hash.field(view, field)?.map(|value| Cow::Owned(value.into()))
            }
        })
    }

    pub(crate) fn expiry(&mut self, field: &[u8]) -> Result<FieldExpiry, CommandError> {
        match self {
            Self::Document(hash) => Ok(document_expiry(hash, field)),
            Self::Collection(hash, view) => Ok(hash.field_expiry(view, field)?),
        }
    }

    /// Sets a field and returns whether it is new.
    pub(crate) fn set(
        &mut self,
        field: &[u8],
        value: &[u8],
        ttl: FieldTtl,
    ) -> Result<bool, CommandError> {
        match self {
            Self::Document(_) if matches!(ttl, FieldTtl::Until(_)) => Err(NOT_CONVERTED),
            Self::Document(hash) => Ok(hash.set(field, value)),
            Self::Collection(hash, view) => Ok(hash.set_field(view, field, value, ttl)?),
        }
    }

    /// Stores the result of an increment, which keeps the field's TTL.
    pub(super) fn set_number(&mut self, field: &[u8], number: &str) -> Result<(), CommandError> {
        let Self::Document(hash) = self else {
            return self.set(field, number.as_bytes(), FieldTtl::Keep).map(drop);
        };
        hash.set_number(field, number);
        Ok(())
    }

    /// Changes the TTL of a field, if the field exists.
    pub(crate) fn set_ttl(&mut self, field: &[u8], ttl: FieldTtl) -> Result<(), CommandError> {
        match (self, ttl) {
            (Self::Document(hash), FieldTtl::Until(_)) if hash.get(field).is_some() => {
                Err(NOT_CONVERTED)
            }
            (Self::Document(_), _) => Ok(()),
            (Self::Collection(hash, view), _) => Ok(hash.set_field_ttl(view, field, ttl)?),
        }
    }

    /// Removes a field and returns whether it existed.
    pub(crate) fn remove(&mut self, field: &[u8]) -> Result<bool, CommandError> {
        match self {
            Self::Document(hash) => Ok(hash.remove(field)),
            Self::Collection(hash, view) => Ok(hash.remove_field(view, field)?),
        }
    }
}

pub(super) fn document_expiry(hash: &RedisHash, field: &[u8]) -> FieldExpiry {
    if hash.get(field).is_some() { FieldExpiry::Never } else { FieldExpiry::NoField }
}
