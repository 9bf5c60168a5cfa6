//! Lists, sets, sorted sets, streams, large hashes and hashes with field TTLs, built from ordinary
//! entries.
//!
//! The entry under a collection's key is its *head*. It holds the expiry, and its media type names
//! the kind of collection. A small collection is stored *inline*, as JSON in its head. A large one
//! is *paged*, which means that its head names a counted B+tree. The pages of that tree are
//! [parts](crate::part_keys). A paged collection stays paged until it is
//! empty. Elements are ordered by their [sort key](crate::formats::element), and the *rank* of an element is the
//! number of elements that precede it.
//!
//! Commands use ordinary reads and commit one batch, so no store needs to know about collections.
//! Storing one entry per element would write less data. However, each pop from a queue would then
//! scan over the tombstones of earlier pops, and finding an element by rank would take linear time.
//!
//! Every change rewrites the head, so the head's revision guards the tree's parts. A transaction
//! reads parts without conditions and validates only the head. It may therefore see parts of
//! different ages before its validation fails, and the tree must report any inconsistency as an
//! error.
//!
//! Deleting or overwriting a head takes constant time. The garbage collector removes the parts
//! later.
//!
//! A command works on a [`Collection`](collection::Collection). No layer in this table uses a layer
//! above it:
//!
//! | Layer | Modules |
//! |---|---|
//! | An open collection | [`collection`] |
//! | Its state | [`field_ttls`], [`groups`], [`ranked_elements`] |
//! | Its tree | [`paged`], [`tree`], [`owner_records`] |
//!
//! To follow a hash's field from `HEXPIRE` to its deletion, start in [`field_ttls`].

pub(crate) mod collection;
mod expired_hashes;
pub(crate) mod field_ttls;
pub(crate) mod groups;
pub(crate) mod owner_records;
pub(crate) mod paged;
pub(crate) mod ranked_elements;
#[cfg(test)]
mod tests;
pub(crate) mod tree;
