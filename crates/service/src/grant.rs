//! `Grant`: rights over a set of key prefixes. A token has one or more, and may do what any of them allows.

use serde::{Deserialize, Serialize};

use crate::Permission;

/// Rights over the keys with one of some prefixes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub rights: Vec<Permission>,
    /// The key prefixes; empty for all keys.
    #[serde(default)]
    pub prefixes: Vec<Box<str>>,
}

impl Grant {
    /// These rights over all keys.
    pub(crate) fn unscoped(rights: &[Permission]) -> Self {
        Self { rights: rights.to_vec(), prefixes: Vec::new() }
    }
}
