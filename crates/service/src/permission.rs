//! `Permission`: what a caller may be allowed to do.

use serde::{Deserialize, Serialize};

/// What a caller may be allowed to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[repr(u8)]
pub enum Permission {
    /// Read entries and follow their changes.
    Read = 1,
    /// Change entries.
    Write = 2,
    /// Change the cluster's members, and who has which rights.
    Admin = 4,
    /// Read the metrics.
    Metrics = 8,
}

impl Permission {
    pub const ALL: [Self; 4] = [Self::Read, Self::Write, Self::Admin, Self::Metrics];

    /// The right's name on the wire.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
            Self::Metrics => "metrics",
        }
    }
}
