//! Serializes entries as JSON, either into a buffer or as a response body.

mod array_writer;
mod body;
mod element;
mod escape;
mod fields;
#[cfg(test)]
mod tests;
mod value;

pub(super) use self::value::SEGMENT_BYTES;
pub(crate) use self::{
    body::{array_body, entry_body},
    element::ArrayElement,
    escape::write_escaped,
    fields::{is_paged_collection, write_entry},
};
