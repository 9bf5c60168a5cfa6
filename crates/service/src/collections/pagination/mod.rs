//! Lets HTTP clients read the elements of a collection one page at a time. A page here is one
//! response, and is unrelated to the pages of a tree.
//!
//! A cursor that starts with `g` reads the consumer groups of a stream instead. `cursor.rs`
//! describes the other cursors, and `reader.rs` follows them.

mod contents;
mod cursor;
mod positions;
mod reader;
pub(super) mod request;

use std::sync::Arc;

use kvstore_structures::{
    Caller, Collection, GroupCursor, Permission, ServiceError, TransactionView, ViewError,
    format_stream_id,
};
use kvstore_types::{CollectionKind, Consistency, Key, Projection};

use self::{
    cursor::ElementCursor,
    reader::PageReader,
    request::{ElementsOutcome, ElementsPage, ElementsQuery},
};
use crate::{Session, limits::UNLIMITED_RETRIES};

impl Session<'_> {
    /// Reads a page of the elements of a collection.
    ///
    /// # Errors
    /// Fails if the permission is missing, the memory budget is exhausted, or the store fails.
    pub async fn read_elements(
        &self,
        key: &Key,
        query: ElementsQuery,
    ) -> Result<ElementsOutcome, ServiceError> {
        self.caller.check_key(Permission::Read, key)?;

        let consistency = Consistency::Linearizable;
        let Some(head) = self.store.read(key, Projection::Full, consistency).await? else {
            return Ok(ElementsOutcome::NotFound);
        };

        let read_key = key.clone();
        let read = move |view: &mut TransactionView| read_elements_page(view, &read_key, &query);
        if let Some(outcome) = self.read_parts_of(head, read.clone()).await? {
            return Ok(outcome);
        }

        // The collection has changed since `head` was read, so read its current state.
        let caller = Arc::clone(Caller::unrestricted());
        // The outer error comes from running the read, and the inner one from `read` itself.
        Ok(self.read_snapshot(caller, vec![key.clone()], UNLIMITED_RETRIES, read).await??)
    }
}

/// Reads one page of elements or of consumer groups, starting at a cursor.
pub(crate) fn read_elements_page(
    view: &mut TransactionView,
    key: &Key,
    query: &ElementsQuery,
) -> Result<ElementsOutcome, ViewError> {
    let ElementsQuery { limit, reverse, .. } = *query;
    let cursor = query.cursor.as_deref();
    if let Some(cursor) = cursor.and_then(GroupCursor::parse) {
        return read_groups(view, key, cursor, limit);
    }
    let Some(cursor) = ElementCursor::parse(cursor, reverse) else {
        return Ok(ElementsOutcome::BadCursor);
    };

    let Some(value) = view.get(key, Projection::Header)? else {
        return Ok(ElementsOutcome::NotFound);
    };
    let Some(kind) = CollectionKind::of(value.media_type.as_ref()) else {
        return Ok(ElementsOutcome::WrongType);
    };

    let collection = Collection::open(view, key.clone(), kind)?;
    // Positions count the expired fields, and must stay usable if a part of the tree is corrupt.
    let length = match cursor {
        ElementCursor::Position(_) => collection.len(),
        _ => collection.field_count(view)?,
    };
    if length == 0 && kind == CollectionKind::Hash {
        return Ok(ElementsOutcome::NotFound);
    }

    let reader = PageReader::new(&collection, query);
    if reader.is_for_another_tree(cursor) {
        return Ok(ElementsOutcome::BadCursor);
    }

    let (contents, next) = reader.read_from(view, cursor)?;
    Ok(ElementsOutcome::Page(ElementsPage {
        kind,
        revision: stored_revision(view, key)?,
        groups_cursor: collection.has_had_groups().then(|| GroupCursor::START.to_string()),
        groups: Vec::new(),
        length,
        last_id: (kind == CollectionKind::Stream).then(|| format_stream_id(collection.last_id())),
        json: contents.json.into(),
        large_element: contents.large_element,
        next,
    }))
}

fn read_groups(
    view: &mut TransactionView,
    key: &Key,
    cursor: GroupCursor,
    limit: usize,
) -> Result<ElementsOutcome, ViewError> {
    let mut stream = match Collection::open(view, key.clone(), CollectionKind::Stream) {
        Ok(stream) if stream.has_had_groups() => stream,
        Ok(_) | Err(ViewError::WrongType) => return Ok(ElementsOutcome::BadCursor),
        Err(error) => return Err(error),
    };

    let (groups, next) = stream.groups(view).export(cursor, limit)?;
    Ok(ElementsOutcome::Page(ElementsPage {
        kind: CollectionKind::Stream,
        revision: stored_revision(view, key)?,
        length: stream.len(),
        last_id: Some(format_stream_id(stream.last_id())),
        json: "[".into(),
        large_element: None,
        next: next.map(|cursor| cursor.to_string()),
        groups_cursor: None,
        groups,
    }))
}

/// Returns the revision of a head that the view has read.
fn stored_revision(view: &TransactionView, key: &Key) -> Result<u64, ViewError> {
    let head = view.stored_entry(key).ok_or_else(|| view.inconsistent_parts(key))?;
    Ok(head.header.revision.0)
}
