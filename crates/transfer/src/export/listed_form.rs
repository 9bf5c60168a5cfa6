//! Recognizes the listed entries that cannot be exported as they are, because they are collections
//! that an import must store with append requests.

use std::sync::LazyLock;

use anyhow::Context;
use kvstore_client::CollectionSummary;
use kvstore_types::CollectionKind;
use memchr::memmem::Finder;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::line::{ExportLine, INVALID_ENTRY, LineContent};
use crate::append_line::{AppendField, AppendLine};

/// How a listed entry is exported.
pub(super) enum ListedForm {
    /// The entry can be imported as it is.
    Value,
    /// The entry does not contain the elements, because the server stores them in separate pages.
    PagedCollection,
    /// The entry contains all fields, but only an append can store their TTLs. The line has no line
    /// break.
    SmallHashWithTtls { append_line: Vec<u8> },
}

/// The value of a collection that is small enough to keep its elements in its entry.
#[derive(Deserialize)]
struct InlineCollection<'a> {
    #[serde(borrow)]
    elements: &'a RawValue,
}

impl ListedForm {
    /// Determines the form of the entry in an NDJSON line.
    pub(super) fn of(line: &[u8]) -> anyhow::Result<Self> {
        // Only a line with one of kvstore's own media types can be a collection. Search for that
        // text first, because searching is much faster than parsing.
        static MEDIA_TYPE_FIELD: LazyLock<Finder<'static>> =
            LazyLock::new(|| Finder::new(b"\"content_type\":\"application/vnd.kvstore."));
        if MEDIA_TYPE_FIELD.find(line).is_none() {
            return Ok(Self::Value);
        }

        let ExportLine { key, redis_name, content, content_type, expires_at } =
            ExportLine::parse(line)?;
        let LineContent::Text(value) = content else { return Ok(Self::Value) };
        let Some(summary) = CollectionSummary::of(content_type.as_deref(), value.as_bytes()) else {
            return Ok(Self::Value);
        };

        if summary.is_paged {
            return Ok(Self::PagedCollection);
        }
        // Other small collections can be imported as values. A hash that gets here has field TTLs,
        // because a small hash without them is listed as a JSON object.
        if summary.kind != CollectionKind::Hash {
            return Ok(Self::Value);
        }

        let InlineCollection { elements } = serde_json::from_str(&value).context(INVALID_ENTRY)?;
        let append = AppendField {
            kind: CollectionKind::Hash,
            replace: true,
            last_id: None,
            elements,
            groups: Vec::new(),
        };
        let line = AppendLine { _large: false, key, redis_name, append, expires_at };
        Ok(Self::SmallHashWithTtls { append_line: serde_json::to_vec(&line)? })
    }
}
