//! The hidden keys under which the service stores the parts of large collections, as far as the
//! backends need to know them.

/// The prefix of the hidden entries of collections. A change feed may omit their changes.
pub const PART_PREFIX: &str = "\u{10ffff}\u{10ffff}kv-part:";

/// For a page or an element of a collection, returns the hidden key whose value is the key of that
/// collection. `part_keys` in `kvstore-structures` defines these names. After the prefix, a page is named
/// `tID.N` and its owner record `oID`, where `ID` identifies the collection's tree.
#[must_use]
pub fn owner_record_of(part: &str) -> Option<String> {
    let id_and_number = part.strip_prefix(PART_PREFIX)?.strip_prefix('t')?;
    let (tree_id, _) = id_and_number.split_once('.')?;
    Some(format!("{PART_PREFIX}o{tree_id}"))
}
