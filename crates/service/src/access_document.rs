//! The access document: the tokens of a store, which it keeps beside its entries as one value. A token itself is not in it, but its hash.

use std::{collections::HashSet, num::NonZeroU32};

use kvstore_types::Timestamp;
use serde::{Deserialize, Serialize};

use crate::Grant;

/// What this version writes. One that a later version has made may ask for what this one can't enforce.
const FORMAT: u32 = 1;

/// A token, as far as it is known after it was given out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRecord {
    /// Tells it from others.
    pub name: String,
    /// Stored as `rights` and `prefixes`, which is all that a version without grants reads: it allows less, never more.
    #[serde(flatten)]
    first_grant: Grant,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    further_grants: Vec<Grant>,
    /// When it was made, in microseconds since 1970.
    created_at: i64,
    /// When it ends, likewise.
    expires_at: Option<i64>,
    /// The rate that each node allows.
    pub requests_per_second: Option<NonZeroU32>,
    /// BLAKE3, in hexadecimal digits.
    pub(crate) hash: String,
}

impl TokenRecord {
    pub(crate) fn new(token: NewToken, now: Timestamp, hash: String) -> Self {
        let NewToken { name, grants, ttl_seconds, requests_per_second } = token;
        let micros =
            |seconds: u64| i64::try_from(seconds.saturating_mul(1_000_000)).unwrap_or(i64::MAX);
        let expires_at = ttl_seconds.map(|seconds| now.as_micros().saturating_add(micros(seconds)));
        let mut grants = grants.into_iter();
        let (first_grant, further_grants) = (grants.next().unwrap_or_default(), grants.collect());
        Self {
            name,
            first_grant,
            further_grants,
            created_at: now.as_micros(),
            expires_at,
            requests_per_second,
            hash,
        }
    }

    /// What its bearer may do: one grant or more.
    #[must_use]
    pub fn grants(&self) -> Vec<Grant> {
        std::iter::once(&self.first_grant).chain(&self.further_grants).cloned().collect()
    }

    /// When it was made.
    #[must_use]
    pub const fn created_at(&self) -> Timestamp {
        Timestamp::from_micros(self.created_at)
    }

    /// When it ends, if it does.
    #[must_use]
    pub fn expires_at(&self) -> Option<Timestamp> {
        self.expires_at.map(Timestamp::from_micros)
    }

    pub(crate) fn is_valid_at(&self, now: Timestamp) -> bool {
        self.expires_at().is_none_or(|expiry| expiry > now)
    }
}

/// A token to make.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewToken {
    /// 1 to 64 letters, digits, hyphens and underscores.
    pub name: String,
    /// What its bearer may do.
    pub grants: Vec<Grant>,
    /// After so long it ends.
    pub ttl_seconds: Option<u64>,
    /// The rate that each node allows.
    pub requests_per_second: Option<NonZeroU32>,
}

/// Counts the tokens in a stored access document. Returns `None` if this version cannot read the document.
#[must_use]
pub fn count_tokens(document: &[u8]) -> Option<usize> {
    AccessDocument::parse(document).ok().map(|document| document.tokens.len())
}

/// The document.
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
    /// Reads a document.
    ///
    /// # Errors
    /// It is damaged, or of a later version.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, String> {
        let document: Self = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        let names: HashSet<_> = document.tokens.iter().map(|token| &token.name).collect();
        match document.format {
            FORMAT if names.len() == document.tokens.len() => Ok(document),
            FORMAT => Err("a name is there twice".to_owned()),
            other => Err(format!("it has format {other}, of a later version")),
        }
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Permission;

    #[test]
    fn first_grant_is_stored_in_the_legacy_fields() {
        let legacy_json = r#"{"name":"a","rights":["read"],"prefixes":["team/"],"created_at":0,"expires_at":null,"requests_per_second":null,"hash":"00"}"#;
        let mut record: TokenRecord = serde_json::from_str(legacy_json).expect("a record");
        assert_eq!(
            record.grants(),
            [Grant { rights: vec![Permission::Read], prefixes: vec!["team/".into()] }]
        );
        assert_eq!(serde_json::to_string(&record).expect("JSON"), legacy_json);
        record.further_grants.push(Grant::unscoped(&[Permission::Write]));
        let stored = serde_json::to_string(&record).expect("JSON");
        assert_eq!(
            stored.replace(r#""further_grants":[{"rights":["write"],"prefixes":[]}],"#, ""),
            legacy_json
        );
    }

    #[test]
    fn newer_or_invalid_documents_are_rejected() {
        let new = NewToken {
            name: "a".into(),
            grants: vec![Grant::unscoped(&[Permission::Read])],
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
