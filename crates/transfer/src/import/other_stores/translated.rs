//! The result of translating another program's item to a kvstore item.

/// The warning for distinct keys of the other store that may map to the same kvstore key.
pub(super) const KEY_COLLISION: &str = "had a key that may collide with another key after \
    conversion, in which case the last entry wins";

/// The result of translating an item.
pub(crate) struct TranslatedItem {
    /// The equivalent kvstore item, as JSON.
    pub(crate) item: String,
    /// Describes any data that the translation dropped.
    pub(crate) data_loss: Option<&'static str>,
}

/// The reason why an item could not be translated.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TranslateError {
    /// The item is not in a supported format.
    UnknownFormat,
    /// The item has a data type that kvstore does not support.
    Unsupported(String),
    Invalid(String),
}

pub(super) fn invalid_value(error: serde_json::Error) -> TranslateError {
    TranslateError::Invalid(format!("invalid value: {error}"))
}
