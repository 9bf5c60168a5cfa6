//! Parses the key, query, conditions, headers and body of a request. Each part is parsed once into
//! a domain type or rejected with a problem.

pub(crate) mod accept;
pub(crate) mod attachment;
pub(crate) mod body;
pub(crate) mod conditions;
pub(crate) mod headers;
pub(crate) mod key;
pub(crate) mod query;
pub(crate) mod range;
