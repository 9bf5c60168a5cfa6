//! The stored forms of values, and of the heads and pages of [collections](crate::collections). These
//! modules only decode, edit and encode bytes, and never read the store.

pub(crate) mod document;
pub(crate) mod element;
pub(crate) mod head;
pub(crate) mod inline;
pub(crate) mod page;
pub(crate) mod size;
pub(crate) mod value;
