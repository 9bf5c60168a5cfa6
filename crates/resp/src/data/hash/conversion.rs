//! Converts a hash from a JSON object to a `Collection`. That happens if the hash becomes large, so
//! that its fields are spread over several *pages*, or if one of its fields gets a TTL.

use kvstore_service::{Collection, TransactionView, ViewError};
use kvstore_types::{CollectionKind, Key, limits::HASH_CONVERTED_FIELDS_MAX};

use crate::{
    data::hash::open::{OpenHash, is_large},
    error::CommandError,
};

const NOT_ONLY_STRINGS: CommandError = CommandError::text(
    "ERR this hash has JSON values that are not plain strings, so its fields cannot get a TTL; \
     overwrite those values with HSET first",
);

impl OpenHash {
    /// Stores the hash as a paged hash, after applying `edit`. Returns `None` and changes nothing
    /// if it must stay a JSON object.
    pub(crate) fn write_paged<T>(
        &self,
        view: &mut TransactionView,
        key: &Key,
        edit: impl FnOnce(&mut Collection, &mut TransactionView) -> Result<T, CommandError>,
    ) -> Result<Option<T>, CommandError> {
        // The limit on fields applies only to a hash that was already large when it was stored. A
        // hash that has just become large is bounded by the limit on the arguments of a command.
        let was_stored_large = is_large(view, self.stored_bytes);
        let is_too_long = was_stored_large && self.hash.len() > HASH_CONVERTED_FIELDS_MAX;
        if is_too_long
            || !view.can_afford(self.hash.len(), self.stored_bytes)
            || !view.supports_collections()
            || !self.hash.has_only_strings()
        {
            return Ok(None);
        }

        let ttl = view.expiry_before_write(key)?.ttl();
        let paged = Collection::empty(key.clone(), CollectionKind::Hash, ttl);
        match self.convert(view, paged, edit) {
            // The JSON object may still fit into the transaction.
            Err(CommandError::Rejected(error)) if exceeds_transaction_limits(&error) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Stores the hash as a collection, after `edit` has given some of its fields a TTL.
    pub(crate) fn write_with_field_ttls<T>(
        &self,
        view: &mut TransactionView,
        key: &Key,
        edit: impl FnOnce(&mut Collection, &mut TransactionView) -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        if self.hash.len() > HASH_CONVERTED_FIELDS_MAX {
            let text = format!(
                "ERR this hash is stored as one JSON object with more than \
                 {HASH_CONVERTED_FIELDS_MAX} fields, so they cannot get a TTL; split the hash"
            );
            return Err(CommandError::over_limit("fields of a converted hash", text));
        }
        if !self.hash.has_only_strings() {
            return Err(NOT_ONLY_STRINGS);
        }

        let ttl = view.expiry_before_write(key)?.ttl();
        self.convert(view, Collection::empty_with_field_ttls(key.clone(), ttl), edit)
    }

    /// Copies the fields into an empty collection, applies `edit` and saves it. Changes nothing if
    /// any step fails.
    fn convert<T>(
        &self,
        view: &mut TransactionView,
        mut collection: Collection,
        edit: impl FnOnce(&mut Collection, &mut TransactionView) -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        view.atomically(|view| {
            for [field, value] in self.hash.pairs() {
                collection.append_field(view, &field.bytes(), &value.bytes())?;
            }

            let result = edit(&mut collection, view)?;
            collection.save(view)?;
            Ok(result)
        })
    }
}

const fn exceeds_transaction_limits(error: &ViewError) -> bool {
    match error {
        ViewError::Service(error) => error.is_too_large_to_read(),
        error => matches!(error, ViewError::TooManyKeys | ViewError::TooManyBytes(_)),
    }
}
