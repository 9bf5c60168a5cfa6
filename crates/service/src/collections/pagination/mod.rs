//! Reads a page of a collection's elements for an HTTP request, as a step of a transaction. A
//! cursor that starts with `g` reads the consumer groups of a stream instead. `element_cursor.rs`
//! describes the other cursors.

pub(super) mod contents;
pub(super) mod cursor;
pub(super) mod positions;
pub(super) mod reader;
pub(super) mod request;

use kvstore_types::{CollectionKind, Key, Projection};

use self::{
    cursor::ElementCursor,
    reader::PageReader,
    request::{ElementsOutcome, ElementsPage, ElementsQuery},
};
use super::{
    collection::Collection, element::format_stream_id, groups::export_cursor::GroupCursor,
};
use crate::{TransactionView, ViewError};

/// Reads one page of elements or of consumer groups, starting at a cursor.
pub(super) fn read_page(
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
    let reader = PageReader::new(&collection, query);
    if reader.is_for_another_tree(cursor) {
        return Ok(ElementsOutcome::BadCursor);
    }

    let (contents, next) = reader.read_from(view, cursor)?;
    Ok(ElementsOutcome::Page(ElementsPage {
        kind,
        revision: stored_revision(view, key)?,
        groups_cursor: collection.head.groups.map(|_| GroupCursor::START.to_string()),
        groups: Vec::new(),
        length: collection.len(),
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
        Ok(stream) if stream.head.groups.is_some() => stream,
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
