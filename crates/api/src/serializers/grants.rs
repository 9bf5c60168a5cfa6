//! Grants of tokens as JSON, in requests and answers.

use kvstore_service::Permission;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::problem::ValidationErrors;

/// Rights over the keys with one of some prefixes.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Grant {
    /// Of `read`, `write`, `admin` and `metrics`, at least one.
    pub(crate) rights: Vec<String>,
    /// The key prefixes; empty or left out for all keys.
    #[serde(default)]
    pub(crate) prefixes: Vec<Box<str>>,
}

impl From<&kvstore_service::Grant> for Grant {
    fn from(grant: &kvstore_service::Grant) -> Self {
        Self {
            rights: grant.rights.iter().map(|permission| permission.name().to_owned()).collect(),
            prefixes: grant.prefixes.clone(),
        }
    }
}

impl Grant {
    /// Validates the grant at this JSON pointer of a request.
    pub(crate) fn validate(
        self,
        pointer: &str,
        errors: &mut ValidationErrors,
    ) -> kvstore_service::Grant {
        let permission = |name: &String| {
            Permission::ALL.into_iter().find(|permission| permission.name() == name)
        };
        let rights: Vec<_> = self.rights.iter().filter_map(permission).collect();
        if rights.is_empty() || rights.len() < self.rights.len() {
            errors.push(
                format!("{pointer}/rights"),
                "it has one or more of read, write, admin and metrics",
            );
        }
        if self.prefixes.iter().any(|prefix| prefix.is_empty()) {
            errors.push(
                format!("{pointer}/prefixes"),
                "an empty prefix is all keys: leave the member out for that",
            );
        }
        if !self.prefixes.is_empty() && rights.contains(&Permission::Admin) {
            errors.push(
                format!("{pointer}/prefixes"),
                "the right admin can give all rights over all keys: it goes with no prefix",
            );
        }
        kvstore_service::Grant { rights, prefixes: self.prefixes }
    }
}
