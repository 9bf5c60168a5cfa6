//! Serializes a page of a collection's elements, and the response to an append.

use bytes::Bytes;
use kvstore_service::ElementsPage;
use kvstore_types::{CollectionKind, Key, Revision};

use super::entry::write_escaped;

/// Returns the JSON of a page in chunks, so that a large element can be streamed.
pub(crate) fn page_document(key: &Key, page: &ElementsPage) -> impl Iterator<Item = Bytes> + use<> {
    page_after(b"{".to_vec(), key, page)
}

/// Like [`page_document`], but continues `start`, which has the opening brace and any other fields.
pub(crate) fn page_after(
    start: Vec<u8>,
    key: &Key,
    page: &ElementsPage,
) -> impl Iterator<Item = Bytes> + use<> {
    let mut out = start;
    write_common_fields(&mut out, key, page.kind.name(), page.length);
    out.extend_from_slice(format!(",\"revision\":{}", page.revision).as_bytes());
    if let Some(last_id) = page.last_id.as_deref() {
        let last_id = serde_json::Value::from(last_id);
        out.extend_from_slice(format!(",\"last_id\":{last_id}").as_bytes());
    }

    if let Some(cursor) = &page.groups_cursor {
        out.extend_from_slice(format!(",\"groups_cursor\":\"{cursor}\"").as_bytes());
    }
    if !page.groups.is_empty() {
        out.extend_from_slice(b",\"groups\":");
        // Writing to memory cannot fail.
        let _ = serde_json::to_writer(&mut out, &page.groups);
    }

    let next_cursor = serde_json::Value::from(page.next.as_deref());
    let end = format!(",\"next_cursor\":{next_cursor}}}");
    out.extend_from_slice(b",\"elements\":");
    [out.into()].into_iter().chain(page.json_chunks()).chain([end.into()])
}

/// Returns the JSON that reports the length of a collection after an append.
pub(crate) fn length_document(
    key: &Key,
    kind: CollectionKind,
    length: u64,
    revision: Option<Revision>,
) -> Vec<u8> {
    let mut out = document_start(key, kind.name(), length);
    if let Some(revision) = revision {
        out.extend_from_slice(format!(",\"revision\":{revision}").as_bytes());
    }
    out.push(b'}');
    out
}

/// Returns the fields that both responses start with, without the closing brace.
fn document_start(key: &Key, type_name: &str, length: u64) -> Vec<u8> {
    let mut out = b"{".to_vec();
    write_common_fields(&mut out, key, type_name, length);
    out
}

fn write_common_fields(out: &mut Vec<u8>, key: &Key, type_name: &str, length: u64) {
    out.extend_from_slice(b"\"key\":\"");
    write_escaped(out, key.as_str());
    out.extend_from_slice(format!("\",\"type\":\"{type_name}\",\"length\":{length}").as_bytes());
}
