//! Defines `PermissionGrant`, a set of permissions on key prefixes. A token has one or more grants,
//! and a request is allowed if any of them allows it.

use serde::{Deserialize, Serialize};

use crate::Permission;

/// A set of permissions on the keys that start with any of the given prefixes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermissionGrant {
    pub rights: Vec<Permission>,
    /// The key prefixes. An empty list means all keys.
    #[serde(default)]
    pub prefixes: Vec<Box<str>>,
}

impl PermissionGrant {
    /// Creates a grant of the given permissions on all keys.
    pub fn unscoped(rights: &[Permission]) -> Self {
        Self { rights: rights.to_vec(), prefixes: Vec::new() }
    }
}
