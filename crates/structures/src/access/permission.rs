//! Defines the permissions that a token can have.

use serde::{Deserialize, Serialize};

/// A permission that a caller can be granted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[repr(u8)]
pub enum Permission {
    /// Read entries and watch for changes.
    Read = 1,
    /// Write and delete entries.
    Write = 2,
    /// Manage cluster membership and tokens.
    Admin = 4,
    /// Read the metrics.
    Metrics = 8,
    /// Keep writing below the free-space threshold. It has no effect without `Write`.
    Reserve = 16,
}

impl Permission {
    pub const ALL: [Self; 5] = [Self::Read, Self::Write, Self::Admin, Self::Metrics, Self::Reserve];
    /// The permissions of the root token. It lacks `Reserve`, because clients that add jobs to
    /// queues use the root token too, and they must not use up the space that is kept for workers.
    pub(crate) const OF_ROOT: [Self; 4] = [Self::Read, Self::Write, Self::Admin, Self::Metrics];

    /// Returns the permission's name in the API.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
            Self::Metrics => "metrics",
            Self::Reserve => "reserve",
        }
    }
}
