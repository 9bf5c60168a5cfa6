//! Limits of an undo.

/// The maximum number of kept keys that a report lists. A kept key is one that was not copied
/// because it already exists on the server.
pub const UNDO_KEPT_KEYS_MAX: usize = 100_000;
