//! The *access document* lists a store's tokens. It is stored as a single value alongside the
//! entries, and it contains only the hash of each token's secret.

use std::{collections::HashSet, num::NonZeroU32};

use kvstore_structures::{Caller, Permission, PermissionGrant};
use kvstore_types::Timestamp;
use serde::{Deserialize, Serialize};

/// The format that this version writes. Later formats are rejected because they may contain
/// restrictions that this version cannot enforce.
const FORMAT: u32 = 1;

/// The stored properties of a token, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRecord {
    /// The token's unique name.
    pub name: String,
    /// Stored as the top-level fields `rights` and `prefixes`.
    #[serde(flatten)]
    first_grant: PermissionGrant,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    further_grants: Vec<PermissionGrant>,
    /// The indexes of the grants that also have the `reserve` permission. The stored format
    /// keeps it out of their `rights`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    reserve_grants: Vec<usize>,
    /// The creation time, in microseconds since the Unix epoch.
    created_at: i64,
    /// The expiry time, in microseconds since the Unix epoch.
    expires_at: Option<i64>,
    /// The rate limit, which each node enforces separately.
    pub requests_per_second: Option<NonZeroU32>,
    /// The hex-encoded BLAKE3 hash of the secret.
    pub(crate) hash: String,
}

impl TokenRecord {
    /// Creates the caller of this token, with the given grants.
    pub(crate) fn caller(&self, grants: Vec<PermissionGrant>) -> Caller {
        Caller::new(&self.name, grants, self.requests_per_second).expiring_at(self.expires_at())
    }

    pub(crate) fn new(token: TokenSpec, now: Timestamp, hash: String) -> Self {
        let TokenSpec { name, mut grants, ttl_seconds, requests_per_second } = token;
        let expires_at = ttl_seconds.map(|seconds| {
            let ttl_micros = i64::try_from(seconds.saturating_mul(1_000_000)).unwrap_or(i64::MAX);
            now.as_micros().saturating_add(ttl_micros)
        });

        let mut reserve_grants = Vec::new();
        for (index, grant) in grants.iter_mut().enumerate() {
            if grant.rights.contains(&Permission::Reserve) {
                reserve_grants.push(index);
                grant.rights.retain(|right| *right != Permission::Reserve);
            }
        }

        let mut grants = grants.into_iter();
        let first_grant = grants.next().unwrap_or_default();
        let further_grants = grants.collect();

        Self {
            name,
            first_grant,
            further_grants,
            reserve_grants,
            created_at: now.as_micros(),
            expires_at,
            requests_per_second,
            hash,
        }
    }

    /// Returns the token's grants. There is always at least one.
    #[must_use]
    pub fn grants(&self) -> Vec<PermissionGrant> {
        let stored = std::iter::once(&self.first_grant).chain(&self.further_grants);
        let mut grants: Vec<_> = stored.cloned().collect();

        for (index, grant) in grants.iter_mut().enumerate() {
            if self.reserve_grants.contains(&index) {
                grant.rights.push(Permission::Reserve);
            }
        }
        grants
    }

    /// Returns when the token was created.
    #[must_use]
    pub const fn created_at(&self) -> Timestamp {
        Timestamp::from_micros(self.created_at)
    }

    /// Returns when the token expires, if ever.
    #[must_use]
    pub fn expires_at(&self) -> Option<Timestamp> {
        self.expires_at.map(Timestamp::from_micros)
    }

    pub(crate) fn is_valid_at(&self, now: Timestamp) -> bool {
        self.expires_at().is_none_or(|expiry| expiry > now)
    }
}

/// The parameters for creating a token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenSpec {
    /// The name, which consists of 1 to 64 letters, digits, hyphens and underscores.
    pub name: String,
    /// The token's permissions.
    pub grants: Vec<PermissionGrant>,
    /// The token's lifetime.
    pub ttl_seconds: Option<u64>,
    /// The rate limit, which each node enforces separately.
    pub requests_per_second: Option<NonZeroU32>,
}

/// Counts the tokens in a stored access document. Returns `None` if this version cannot read the
/// document.
#[must_use]
pub fn count_tokens(document: &[u8]) -> Option<usize> {
    AccessDocument::parse(document).ok().map(|document| document.tokens.len())
}

/// The stored list of tokens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AccessDocument {
    pub(crate) format: u32,
    pub(crate) tokens: Vec<TokenRecord>,
}

impl Default for AccessDocument {
    fn default() -> Self {
        Self { format: FORMAT, tokens: Vec::new() }
    }
}

impl AccessDocument {
    /// Parses a stored access document.
    ///
    /// # Errors
    /// Fails if the document is corrupt or was written by a later version.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, String> {
        let document: Self = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        if document.format != FORMAT {
            return Err(format!(
                "it has format {}, which requires a later version",
                document.format
            ));
        }

        let names: HashSet<_> = document.tokens.iter().map(|token| &token.name).collect();
        if names.len() != document.tokens.len() {
            return Err("it contains a duplicate token name".to_owned());
        }
        Ok(document)
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        // Serializing strings, numbers and lists into memory cannot fail.
        serde_json::to_vec(self).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_grant_is_stored_in_the_top_level_fields() {
        let stored_json = r#"{"name":"a","rights":["read"],"prefixes":["team/"],"created_at":0,"expires_at":null,"requests_per_second":null,"hash":"00"}"#;
        let mut record: TokenRecord = serde_json::from_str(stored_json).expect("a record");
        assert_eq!(
            record.grants(),
            [PermissionGrant { rights: vec![Permission::Read], prefixes: vec!["team/".into()] }]
        );
        assert_eq!(serde_json::to_string(&record).expect("JSON"), stored_json);
        record.further_grants.push(PermissionGrant::unscoped(&[Permission::Write]));
        let stored = serde_json::to_string(&record).expect("JSON");
        assert_eq!(
            stored.replace(r#""further_grants":[{"rights":["write"],"prefixes":[]}],"#, ""),
            stored_json
        );
    }

    #[test]
    fn reserve_permission_is_stored_where_earlier_versions_ignore_it() {
        let grants = vec![
            PermissionGrant::unscoped(&[Permission::Read]),
            PermissionGrant::unscoped(&[Permission::Write, Permission::Reserve]),
        ];
        let spec = TokenSpec {
            name: "a".into(),
            grants: grants.clone(),
            ttl_seconds: None,
            requests_per_second: None,
        };
        let stored =
            serde_json::to_string(&TokenRecord::new(spec, Timestamp::ZERO, "00".into())).unwrap();
        assert!(!stored.contains(r#""reserve""#), "{stored}");
        assert_eq!(serde_json::from_str::<TokenRecord>(&stored).unwrap().grants(), grants);
    }

    #[test]
    fn newer_or_invalid_documents_are_rejected() {
        let new = TokenSpec {
            name: "a".into(),
            grants: vec![PermissionGrant::unscoped(&[Permission::Read])],
            ttl_seconds: Some(1),
            requests_per_second: None,
        };
        let token = TokenRecord::new(new, Timestamp::from_micros(5), "00".into());
        assert!(
            token.is_valid_at(Timestamp::from_micros(1_000_004))
                && !token.is_valid_at(Timestamp::from_micros(1_000_005))
        );
        let document = AccessDocument { format: FORMAT, tokens: vec![token.clone()] };
        assert_eq!(AccessDocument::parse(&document.to_bytes()), Ok(document));
        let (later, duplicates) =
            (AccessDocument { format: FORMAT + 1, tokens: vec![] }, vec![token.clone(), token]);
        for invalid in [later, AccessDocument { format: FORMAT, tokens: duplicates }] {
            assert!(AccessDocument::parse(&invalid.to_bytes()).is_err());
        }
        assert!(
            AccessDocument::parse(br#"{"format":1,"tokens":[{"name":"a","rights":["fly"]}]}"#)
                .is_err()
        );
    }
}
