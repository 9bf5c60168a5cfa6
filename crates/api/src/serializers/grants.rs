//! The JSON format of token grants in requests and responses.

use kvstore_service::Permission;
use serde::{Deserialize, Serialize};

use crate::problem::ValidationErrors;

/// A set of permissions on the keys that start with any of the given prefixes.
#[derive(Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct Grant {
    /// The permissions: one or more of `read`, `write`, `admin`, `metrics` and `reserve`.
    pub(crate) rights: Vec<String>,
    /// The key prefixes that the grant applies to. If empty or omitted, it applies to all keys.
    #[serde(default)]
    pub(crate) prefixes: Vec<Box<str>>,
}

impl From<&kvstore_service::PermissionGrant> for Grant {
    fn from(grant: &kvstore_service::PermissionGrant) -> Self {
        Self {
            rights: grant.rights.iter().map(|permission| permission.name().to_owned()).collect(),
            prefixes: grant.prefixes.clone(),
        }
    }
}

impl Grant {
    /// Validates the grant. `pointer` is its JSON pointer in the request body.
    pub(crate) fn validate(
        self,
        pointer: &str,
        errors: &mut ValidationErrors,
    ) -> kvstore_service::PermissionGrant {
        let rights: Vec<_> = self.rights.iter().filter_map(|name| permission_named(name)).collect();
        let has_unknown_right = rights.len() < self.rights.len();
        if rights.is_empty() || has_unknown_right {
            errors.push(
                format!("{pointer}/rights"),
                "must contain one or more of read, write, admin, metrics and reserve",
            );
        }

        if self.prefixes.iter().any(|prefix| prefix.is_empty()) {
            errors.push(
                format!("{pointer}/prefixes"),
                "a prefix must not be empty; omit prefixes to grant access to all keys",
            );
        }
        if !self.prefixes.is_empty() && rights.contains(&Permission::Admin) {
            errors.push(
                format!("{pointer}/prefixes"),
                "the admin permission cannot be limited to prefixes because it can grant any \
                 permission on any key",
            );
        }

        kvstore_service::PermissionGrant { rights, prefixes: self.prefixes }
    }
}

fn permission_named(name: &str) -> Option<Permission> {
    Permission::ALL.into_iter().find(|permission| permission.name() == name)
}
