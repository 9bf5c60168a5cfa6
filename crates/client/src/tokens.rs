//! Tokens with rights of their own.

use serde::{Deserialize, Serialize};

use crate::{
    Client, ClientError,
    send::{AcceptedStatus, RetrySafety},
};

/// A token to make.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct NewToken {
    /// Tells it from others.
    pub name: String,
    /// Of `read`, `write`, `admin` and `metrics`.
    pub rights: Vec<String>,
    /// What the keys begin with that it is good for; empty for all keys.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub prefixes: Vec<String>,
    /// Seconds after which it ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl: Option<u64>,
    /// The rate that each node allows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests_per_second: Option<u32>,
}

/// Rights over the keys with one of some prefixes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Grant {
    /// Of `read`, `write`, `admin` and `metrics`.
    pub rights: Vec<String>,
    /// The key prefixes; empty for all keys.
    pub prefixes: Vec<String>,
}

/// The rights of the token that a client sends.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Access {
    /// The token's name; `-` for the server's own, or where none is needed.
    pub name: String,
    /// Whether the server asks for a token.
    pub token_required: bool,
    /// The client may do what any of them allows.
    pub grants: Vec<Grant>,
    /// When the token ends, if it does.
    pub expires_at: Option<String>,
    /// The rate that each node allows, if there is one.
    pub requests_per_second: Option<u32>,
}

/// A token.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Token {
    /// Tells it from others.
    pub name: String,
    /// The rights of the first grant.
    pub rights: Vec<String>,
    /// The prefixes of the first grant; empty for all keys.
    pub prefixes: Vec<String>,
    /// All grants; empty from a server of a version without them.
    #[serde(default)]
    pub grants: Vec<Grant>,
    /// When it ends, if it does.
    pub expires_at: Option<String>,
    /// The rate that each node allows, if there is one.
    pub requests_per_second: Option<u32>,
    /// What its bearer sends: known once, when it is made.
    pub token: Option<String>,
}

#[derive(Deserialize)]
struct WireTokens {
    tokens: Vec<Token>,
}

impl Client {
    /// All tokens, but what their bearers send.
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

    /// Makes a token.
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

    /// Makes a token whose rights differ by prefix. The rights and prefixes of `token`, if it has any, are its first grant.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn create_token_with_grants(
        &self,
        token: &NewToken,
        grants: &[Grant],
    ) -> Result<Token, ClientError> {
        if grants.is_empty() {
            return self.create_token(token).await;
        }
        let NewToken { name, rights, prefixes, ttl, requests_per_second } = token.clone();
        let first = Some(Grant { rights, prefixes }).filter(|first| *first != Grant::default());
        let grants: Vec<_> = first.iter().chain(grants).collect();
        let body = serde_json::json!({ "name": name, "grants": grants, "ttl": ttl, "requests_per_second": requests_per_second });
        let url = self.address.tokens("");
        self.send(RetrySafety::NonIdempotent, AcceptedStatus::Success, || {
            self.http.post(&url).json(&body)
        })
        .await?
        .json()
    }

    /// The rights of this client's own token.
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
