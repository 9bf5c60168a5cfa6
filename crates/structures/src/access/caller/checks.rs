//! The checks that enforce a caller's permissions on keys and ranges.
//!
//! Two kinds of keys are hidden from all clients: the keys of published messages, and the
//! [parts](crate::collections) of collections. The `reserve` permission lets a caller keep writing
//! on a nearly full disk.

use kvstore_storage::SpaceClass;
use kvstore_types::{Key, KeyRange, Mutation, WriteBatch};

use super::Caller;
use crate::{
    Permission, PermissionGrant, ServiceError,
    hidden::{
        messages,
        part_keys::{is_part, is_staged_head},
    },
};

/// The maximum number of prefixes listed in a permission error.
const LISTED_PREFIXES_MAX: usize = 5;
/// The smallest valid key, at which a range without a lower bound starts.
const SMALLEST_KEY: &str = "\u{1}";

impl Caller {
    /// Checks that the caller has a permission, regardless of key prefixes.
    ///
    /// # Errors
    /// Fails if the permission is missing or the token has been revoked.
    #[inline]
    pub fn check(&self, permission: Permission) -> Result<(), ServiceError> {
        if self.is_revoked() {
            // The token was revoked while the request was in flight.
            return Err(ServiceError::TokenRevoked);
        }

        if self.has(permission) {
            Ok(())
        } else {
            Err(ServiceError::Forbidden { permission, keys: Box::default() })
        }
    }

    /// Checks that the caller has a permission for `key`.
    ///
    /// # Errors
    /// Fails if the permission is missing or does not cover the key.
    #[inline]
    pub fn check_key(&self, permission: Permission, key: &Key) -> Result<(), ServiceError> {
        let name = key.as_str();
        if messages::is_reserved(name) || is_part(name) {
            // The head of a staged collection is also a part.
            // `may_stage` is set only for the service's own callers.
            if self.may_stage && is_staged_head(name) {
                return Ok(());
            }

            let purpose =
                if is_part(name) { "the elements of collections" } else { "published messages" };
            let keys = format!("{name:?}, because that name is reserved for {purpose}");
            return Err(ServiceError::Forbidden { permission, keys: keys.into() });
        }

        self.check_keys(permission, || format!("{name:?}"), |prefix| name.starts_with(prefix))
    }

    /// Checks that the caller has a permission for every key in `range`.
    pub fn check_range(
        &self,
        permission: Permission,
        range: &KeyRange,
    ) -> Result<(), ServiceError> {
        self.check_keys(permission, || describe_range(range), |prefix| range.lies_within(prefix))
    }

    fn check_keys(
        &self,
        permission: Permission,
        describe_keys: impl FnOnce() -> String,
        matches_prefix: impl Fn(&str) -> bool,
    ) -> Result<(), ServiceError> {
        self.check(permission)?;
        if self.covers(permission, matches_prefix) {
            return Ok(());
        }

        let listed = self.listed_prefixes(permission);
        let verb = permission.name();
        let keys = format!("{}; it may only {verb} keys that start with {listed}", describe_keys());
        Err(ServiceError::Forbidden { permission, keys: keys.into() })
    }

    /// Returns whether `permission` is granted for all keys, or for a prefix that matches.
    fn covers(&self, permission: Permission, matches_prefix: impl Fn(&str) -> bool) -> bool {
        let covers_all_keys = self.unprefixed_bits & permission as u8 != 0;
        covers_all_keys
            || self
                .grants_with(permission)
                .any(|grant| grant.prefixes.iter().any(|prefix| matches_prefix(prefix)))
    }

    fn grants_with(&self, permission: Permission) -> impl Iterator<Item = &PermissionGrant> {
        self.grants.iter().filter(move |grant| grant.rights.contains(&permission))
    }

    /// Formats the prefixes of a permission for an error message.
    fn listed_prefixes(&self, permission: Permission) -> String {
        let mut prefixes = self.grants_with(permission).flat_map(|grant| &grant.prefixes);
        let first = prefixes.by_ref().take(LISTED_PREFIXES_MAX);
        let mut listed: Vec<_> = first.map(|prefix| format!("{prefix:?}")).collect();

        let unlisted_count = prefixes.count();
        if unlisted_count > 0 {
            listed.push(format!("{unlisted_count} more"));
        }
        listed.join(" or ")
    }

    /// Returns whether the caller may read the value of `key`.
    #[must_use]
    #[inline]
    pub fn may_read(&self, key: &Key) -> bool {
        self.may_read_str(key.as_str())
    }

    #[inline]
    pub fn may_read_str(&self, key: &str) -> bool {
        !self.is_revoked()
            && !messages::is_reserved(key)
            && !is_part(key)
            && self.covers(Permission::Read, |prefix| key.starts_with(prefix))
    }

    pub fn may_use_reserve(&self, key: &str) -> bool {
        self.covers(Permission::Reserve, |prefix| key.starts_with(prefix))
    }

    /// Returns [`SpaceClass::Reserve`] if the caller has the `reserve` permission for every key
    /// that the batch stores, apart from hidden keys.
    pub fn space_class(&self, batch: &WriteBatch) -> SpaceClass {
        let mut keys = batch
            .items()
            .iter()
            .filter(|item| !matches!(item.mutation, Mutation::Check | Mutation::Delete))
            .map(|item| item.key.as_str())
            .filter(|key| !is_part(key) && !messages::is_reserved(key));

        if self.has(Permission::Reserve) && keys.all(|key| self.may_use_reserve(key)) {
            SpaceClass::Reserve
        } else {
            SpaceClass::Ordinary
        }
    }

    /// Returns the key prefixes for which the caller has a permission. An empty prefix means all
    /// keys.
    ///
    /// # Errors
    /// Fails if the caller does not have the permission for any key.
    pub fn prefixes(&self, permission: Permission) -> Result<Vec<&str>, ServiceError> {
        self.check(permission)?;

        let listed = self.grants_with(permission).flat_map(|grant| &grant.prefixes);
        let mut prefixes: Vec<&str> = listed.map(|prefix| &**prefix).collect();
        if self.grants_with(permission).any(|grant| grant.prefixes.is_empty()) {
            prefixes.push("");
        }
        Ok(prefixes)
    }
}

/// Describes a range for a permission error.
fn describe_range(range: &KeyRange) -> String {
    match range.lower_text() {
        SMALLEST_KEY => "a range without a prefix".to_owned(),
        text => format!("part of the range that starts at {text:?}"),
    }
}
