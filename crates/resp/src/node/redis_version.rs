//! The Redis version that the server reports. Programs choose their commands by it, so it must not
//! promise a feature that the store would refuse.

use kvstore_service::Service;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RedisVersion {
    WithoutFieldTtls,
    WithFieldTtls,
}

impl RedisVersion {
    /// Returns the current version, which changes when an upgrade enables field TTLs.
    pub(crate) fn of(service: &Service) -> Self {
        if service.supports_field_ttls() { Self::WithFieldTtls } else { Self::WithoutFieldTtls }
    }

    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::WithoutFieldTtls => "7.2.4",
            Self::WithFieldTtls => "7.4.0",
        }
    }

    /// Returns the version with one byte for each of its parts.
    pub(crate) const fn as_number(self) -> u32 {
        match self {
            Self::WithoutFieldTtls => 0x07_02_04,
            Self::WithFieldTtls => 0x07_04_00,
        }
    }
}
