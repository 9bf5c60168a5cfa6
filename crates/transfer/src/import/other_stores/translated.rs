//! The result of translating another program's item to a kvstore item.

use crate::import::loss::DataLoss;

/// The result of translating an item.
pub(crate) struct TranslatedItem {
    /// The equivalent kvstore item, as JSON.
    pub(crate) item: String,
    pub(crate) losses: Vec<DataLoss>,
}

/// The reason why an item could not be translated.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TranslateError {
    /// The item has a data type that kvstore does not support.
    Unsupported(String),
    Invalid(String),
}

pub(super) fn invalid_value(error: serde_json::Error) -> TranslateError {
    TranslateError::Invalid(format!("invalid value: {error}"))
}
