//! The reasons for which a token is not accepted.

/// The reason why authentication failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AuthenticationFailure {
    /// A token is required, but the request has none.
    #[error("a token is required")]
    NoToken,
    /// The token is unknown, has been revoked, or has expired.
    #[error("the token is unknown, has been revoked, or has expired")]
    Unknown,
    /// The token cannot be verified because the access document is currently unreadable.
    #[error("the store's tokens cannot be read at the moment")]
    Unreadable,
    /// The store contains tokens, but this node was started without a root token.
    #[error(
        "the store contains tokens, but this node was started without KVSTORE_TOKEN, so it \
         rejects all clients"
    )]
    NotConfigured,
}
