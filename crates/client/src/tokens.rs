//! Manages API tokens and their permissions.

use serde::{Deserialize, Serialize};

use crate::{Client, ClientError, response::AcceptedStatus, send::RetrySafety};

/// The settings for a new token. Set either `rights` and `prefixes`, or `grants`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct NewToken {
    /// The token's unique name.
    pub name: String,
    /// The token's permissions: any of `read`, `write`, `admin`, `metrics` and `reserve`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rights: Vec<String>,
    /// The key prefixes that the token may access, or empty for all keys.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub prefixes: Vec<String>,
    /// Different permissions for different prefixes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub grants: Vec<Grant>,
    /// The number of seconds after which the token expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl: Option<u64>,
    /// The rate limit, which each node enforces separately.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests_per_second: Option<u32>,
}

/// A set of permissions for the keys that start with any of the given prefixes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Grant {
    /// The permissions: any of `read`, `write`, `admin`, `metrics` and `reserve`.
    pub rights: Vec<String>,
    /// The key prefixes, or empty for all keys.
    pub prefixes: Vec<String>,
}

/// The permissions of the client's own token.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Access {
    /// The token's name, or `-` for the root token or if no token is required.
    pub name: String,
    /// Whether the server requires a token.
    pub token_required: bool,
    /// The token's grants. A request is allowed if any grant allows it.
    pub grants: Vec<Grant>,
    /// When the token expires, if it does.
    pub expires_at: Option<String>,
    /// The rate limit that each node enforces, if there is one.
    pub requests_per_second: Option<u32>,
}

/// An API token.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Token {
    /// The token's unique name.
    pub name: String,
    /// The permissions of the first grant.
    pub rights: Vec<String>,
    /// The prefixes of the first grant, or empty for all keys.
    pub prefixes: Vec<String>,
    /// All grants. A request is allowed if any grant allows it.
    pub grants: Vec<Grant>,
    /// When the token expires, if it does.
    pub expires_at: Option<String>,
    /// The rate limit that each node enforces, if there is one.
    pub requests_per_second: Option<u32>,
    /// The secret to send as the bearer token. It is returned only once, when the token is created.
    pub token: Option<String>,
}

#[derive(Deserialize)]
struct WireTokens {
    tokens: Vec<Token>,
}

impl Client {
    /// Returns all tokens, without their secrets.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn tokens(&self) -> Result<Vec<Token>, ClientError> {
        let url = self.address.tokens("");
        let wire: WireTokens = self
            .send(RetrySafety::Read, AcceptedStatus::Success, || self.http.get(&url))
            .await?
            .json()?;
        Ok(wire.tokens)
    }

    /// Creates a token.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn create_token(&self, token: &NewToken) -> Result<Token, ClientError> {
        let url = self.address.tokens("");
        self.send(RetrySafety::NonIdempotent, AcceptedStatus::Success, || {
            self.http.post(&url).json(token)
        })
        .await?
        .json()
    }

    /// Returns the permissions of this client's own token.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn access(&self) -> Result<Access, ClientError> {
        let url = self.address.access();
        self.send(RetrySafety::Read, AcceptedStatus::Success, || self.http.get(&url)).await?.json()
    }

    /// Revokes a token.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn revoke_token(&self, name: &str) -> Result<(), ClientError> {
        let url = self.address.tokens(name);
        self.send(RetrySafety::NonIdempotent, AcceptedStatus::Success, || self.http.delete(&url))
            .await
            .map(drop)
    }
}
