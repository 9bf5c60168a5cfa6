//! Serializes the parts of a page of changes, for both a plain response and a server-sent event.

use kvstore_service::ChangesPage;
use kvstore_types::{ChangeEvent, Key, Revision};

use crate::serializers::entry::{ArrayElement, write_escaped};

pub(super) fn change_elements(events: Vec<ChangeEvent>) -> Vec<ArrayElement> {
    let change_elements = events.into_iter().map(|event| match event {
        ChangeEvent::Put(entry) => ArrayElement::Put(entry),
        ChangeEvent::Deleted { key, revision } => {
            ArrayElement::Json(removal_json("delete", &key, revision))
        }
        ChangeEvent::Expired { key, revision } => {
            ArrayElement::Json(removal_json("expire", &key, revision))
        }
    });
    change_elements.collect()
}

fn removal_json(kind: &str, key: &Key, revision: Revision) -> Vec<u8> {
    let mut out = format!("{{\"type\":\"{kind}\",\"key\":\"").into_bytes();
    write_escaped(&mut out, key.as_str());
    out.extend_from_slice(format!("\",\"revision\":{revision}}}").as_bytes());
    out
}

/// Returns the JSON that follows the array of changes.
pub(super) fn json_suffix(page: &ChangesPage) -> Vec<u8> {
    let current = if page.is_current { ",\"current\":true" } else { "" };
    let reset = if page.is_reset { ",\"reset\":true" } else { "" };
    format!("]{current}{reset},\"next_cursor\":\"{}\"}}", page.next).into_bytes()
}
