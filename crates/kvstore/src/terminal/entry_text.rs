//! Formats the keys and values of entries as single lines of text.

use kvstore_client::{CollectionSummary, Entry};
use kvstore_text::{counted, escape};
use kvstore_types::{CollectionKind, Key, MediaType};

use super::{escapes::show_binary, output::stdout_is_terminal};

/// Determines how the binary bytes in Redis keys, fields and elements are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Audience {
    /// The bytes are printed as escapes such as `\x81`.
    Person,
    /// The bytes remain private-use characters, so a script can pass a key to another command.
    Program,
}

impl Audience {
    pub(crate) fn of_stdout() -> Self {
        if stdout_is_terminal() { Self::Person } else { Self::Program }
    }

    pub(crate) fn key(self, key: &Key) -> String {
        self.show(escape(key.as_bytes()))
    }

    /// Formats `value`, which is either the entry's whole value or a prefix of it.
    pub(crate) fn value(self, entry: &Entry, value: &[u8]) -> String {
        // Only JSON values and collections encode binary bytes as private-use characters. Other
        // values contain their bytes directly.
        let media_type = entry.content_type.as_deref().and_then(|name| MediaType::new(name).ok());
        let has_names = media_type.as_ref().is_some_and(MediaType::is_json)
            || CollectionKind::of(media_type.as_ref()).is_some();
        if has_names { self.show(escape(value)) } else { escape(value) }
    }

    /// Formats the key and, after a tab, the value or the description of a collection.
    pub(crate) fn line(self, entry: &Entry) -> String {
        let mut line = self.key(&entry.key);
        let value = || Some(self.value(entry, entry.value.as_deref()?));
        if let Some(text) = describe_collection(entry).or_else(value) {
            line.push('\t');
            line.push_str(&text);
        }
        line
    }

    fn show(self, text: String) -> String {
        if self == Self::Person { show_binary(text) } else { text }
    }
}

/// Returns the type and length of a collection, or `None` if the entry is not a collection.
pub(crate) fn describe_collection(entry: &Entry) -> Option<String> {
    let summary = match entry.large_collection {
        Some(summary) => summary,
        None => CollectionSummary::of(entry.content_type.as_deref(), entry.value.as_deref()?)?,
    };
    let elements = counted(summary.length, "element", "elements");
    Some(format!("({} with {elements})", summary.kind.name()))
}
