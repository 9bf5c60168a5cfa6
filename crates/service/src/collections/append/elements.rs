//! Decodes the JSON elements of an HTTP append, and adds each of them to a collection.

use kvstore_structures::{
    Collection, Element, FieldTtl, ServiceError, TransactionView, ViewError, format_stream_id,
};
use kvstore_types::{CollectionKind, limits::ELEMENTS_MAX};
use serde_json::value::RawValue;

#[derive(Clone, Copy)]
pub(super) enum ListEnd {
    Front,
    Back,
}

/// Splits the array, without collecting more elements than the limit allows.
pub(super) fn split_elements(array: &RawValue) -> Result<Vec<&RawValue>, ViewError> {
    let mut rest = array.get().trim().strip_prefix('[').ok_or_else(not_an_array)?;
    let mut elements = Vec::new();

    while rest.trim_start() != "]" {
        if elements.len() == ELEMENTS_MAX {
            return Err(invalid(format!("a request can add at most {ELEMENTS_MAX} elements")));
        }

        let mut values = serde_json::Deserializer::from_str(rest).into_iter();
        elements.push(values.next().and_then(Result::ok).ok_or_else(not_an_array)?);

        rest = rest.get(values.byte_offset()..).ok_or_else(not_an_array)?.trim_start();
        rest = rest.strip_prefix(',').unwrap_or(rest);
    }
    Ok(elements)
}

pub(super) fn decode_elements(
    kind: CollectionKind,
    json_elements: Vec<&RawValue>,
) -> Result<Vec<Element>, ViewError> {
    let mut elements = Vec::new();
    for (index, json) in json_elements.into_iter().enumerate() {
        let element = Element::from_request(kind, json.get())
            .map_err(|problem| invalid(format!("element {index} {problem}")))?;
        elements.push(element);
    }
    Ok(elements)
}

/// Adds one element in the way that the collection's kind requires.
pub(super) fn add_element(
    view: &mut TransactionView,
    collection: &mut Collection,
    element: Element,
    list_end: ListEnd,
) -> Result<(), ViewError> {
    view.check_time()?;
    match collection.elements().kind() {
        CollectionKind::Set => collection.add_member(view, element.payload).map(drop),
        CollectionKind::SortedSet => {
            let previous = collection.sort_key_of(view, &element.payload)?;
            collection.set_score(view, previous, element)
        }
        CollectionKind::Hash => {
            let (field, value) = element
                .field_and_value()
                .ok_or_else(|| invalid("each element must be a field and its value".into()))?;
            let ttl = element.deadline().map_or(FieldTtl::Persist, FieldTtl::Until);
            collection.set_field(view, field, value, ttl).map(drop)
        }
        CollectionKind::Stream => add_stream_entry(view, collection, element),
        // The only remaining kind is a list.
        _ => match list_end {
            ListEnd::Front => collection.insert(view, 0, element),
            ListEnd::Back => collection.insert(view, collection.len(), element),
        },
    }
}

/// Adds an entry to the end of a stream. The ID `*` is decoded as the sort key 0, and such an entry
/// gets the next ID.
fn add_stream_entry(
    view: &mut TransactionView,
    stream: &mut Collection,
    entry: Element,
) -> Result<(), ViewError> {
    let id = if entry.sort_key > 0 { Some(entry.sort_key) } else { stream.next_id(view) };
    let Some(id) = id.filter(|id| *id > stream.last_id()) else {
        let last = format_stream_id(stream.last_id());
        return Err(invalid(format!("each ID must be greater than the stream's last ID, {last}")));
    };

    stream.insert(view, stream.len(), Element::new(id, entry.payload))
}

fn not_an_array() -> ViewError {
    invalid("elements must be an array".into())
}

pub(super) fn invalid(reason: String) -> ViewError {
    ServiceError::InvalidCollection { reason, item: None }.into()
}
