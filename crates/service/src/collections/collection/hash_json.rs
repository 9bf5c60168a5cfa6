//! Converts an open hash to the JSON object that HTTP clients see.

use bytes::Bytes;

use super::Collection;
use crate::{TransactionView, ViewError, collections::element::write_json_string};

impl Collection {
    /// Returns a hash as a JSON object, or `None` if that would exceed `max_value_bytes`. It includes
    /// the expired fields that have not been reclaimed, so that it depends only on the revision.
    pub fn document(&self, view: &mut TransactionView) -> Result<Option<Bytes>, ViewError> {
        let size = self.head.document_bytes().ok_or_else(|| view.inconsistent_parts(&self.key))?;
        let size = usize::try_from(size).unwrap_or(usize::MAX);
        if view.check_value_size(size).is_err() {
            return Ok(None);
        }

        let reservation = view.reserve(size)?;
        let mut json = Vec::with_capacity(size);
        self.visit_all(view, |element| {
            // Each element adds `,"field":"value"`. The first one has `{` instead of the comma.
            for (text, separator) in element.fields().zip([b',', b':']) {
                json.push(if json.is_empty() { b'{' } else { separator });
                write_json_string(&text, &mut json);
            }

            // Stop at the reserved size, which only an inconsistent tree can exceed.
            json.len() < size
        })?;
        json.push(b'}');

        if json.len() != size {
            return Err(view.inconsistent_parts(&self.key));
        }
        Ok(Some(reservation.attach(json.into())))
    }
}
