//! Describes what an import would lose or guess by storing an entry.

/// A reason why an entry can only be stored by dropping or guessing something. The import stops at
/// such an entry, unless `--skip-invalid` accepts the loss.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DataLoss {
    /// Follows "the entry K", and precedes "use --skip-invalid".
    pub(crate) refusal: &'static str,
    /// Follows the number of entries that were stored with this loss.
    pub(crate) warning: &'static str,
}
